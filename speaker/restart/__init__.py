"""Why a speaker stops (departure.py), and how the kernel answers for the IPs that stay on its node (kernel_answers.py)."""
