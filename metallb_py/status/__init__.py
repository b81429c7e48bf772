"""The types of /status, which the daemons fill and lbctl decodes. Start at speaker.py or controller.py.

A field's name is its JSON key, and during an upgrade lbctl and the daemons differ in their release. So rename no field, and
give a new one a default. Reasons and states are strings, because a newer daemon may know more of them.
"""
