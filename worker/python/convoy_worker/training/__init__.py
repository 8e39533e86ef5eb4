"""What training has in common with and without ranks: the base class `Runner`, evaluation,
logged values and reports.
"""
