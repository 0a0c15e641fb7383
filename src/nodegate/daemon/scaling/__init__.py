"""Carries out the autoscaler's decisions, which `planner.scaling` makes."""
