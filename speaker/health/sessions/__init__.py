"""What a new speaker knows of its predecessor's BGP sessions."""
