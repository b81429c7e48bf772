"""The checks of `lbctl doctor`. framework.py says what a check is, and checks.py lists them."""
