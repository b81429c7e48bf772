"""The types of /status, which the daemons fill and lbctl decodes. Start at speaker.py or controller.py.

A field's name is its JSON key, and lbctl of other releases reads it: add fields, but rename none. A new field needs a default,
which stands for what older daemons would report. Reasons and states are strings, because a newer daemon may know more of them.
"""
