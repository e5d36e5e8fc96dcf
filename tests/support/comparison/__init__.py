"""Runs the same operator actions on two builds, and reports what works only on the older one.

Read in this order: `plans` (what a seed does), `deployment` (the operator's actions), `runs` (the clients, and what is
observed), `differences`, `intended`, and `campaign`. `tools/cluster_campaign.py --against COMMIT` runs it.
"""
