"""Where the pages are, and what a link in them looks like."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
LINK = re.compile(r"\[[^\]]+\]\(([^)#]*)(?:#([^)]*))?\)")
"""The file and the heading that a link names."""
