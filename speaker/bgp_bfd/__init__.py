"""Couples BFD to BGP: blocks the BGP sessions whose BFD session has failed."""
