"""Why a speaker stops (departure.py), and how its node keeps its IPs until the next one runs (stand_ins.py)."""
