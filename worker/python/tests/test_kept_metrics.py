"""Tests of scripts with more metrics than the coordinators record."""

from support.projects import assert_contains

MANY_METRICS = """
def metrics():
    return None

def evaluate(model, batch):
    return {"loss": 1.0, **{f"class_{index}": index for index in range(30)}}
"""


def test_ranking_metric_is_kept_with_as_many_others_as_fit(project):
    project.tiny(MANY_METRICS).set(training={"best_by": "class_29"})
    report = project.validate()
    assert report["metrics"] == ["loss", *(f"class_{index}" for index in range(15)), "class_29"]
    assert_contains("\n".join(report["notes"]), "17 of the script's 31 metrics", "evaluations")
