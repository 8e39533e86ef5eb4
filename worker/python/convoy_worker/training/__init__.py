"""What training has in common with and without ranks: the base class `Replica`, evaluation,
logged values and reports.
"""
