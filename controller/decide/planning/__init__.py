"""The steps of one pass of the planner. ../plan.py runs them, and explains the terms. Pure.

state.py     what the steps share
settle.py    step 1: which Services keep their IPs
serve.py     step 2: which of the others are tried, and in what order
assign.py    the attempt for one Service, within the limit of quota.py
record.py    step 3: conditions, Events, pending writes and retention
"""
