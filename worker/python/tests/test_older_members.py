"""While a job's workers are upgraded, those of an older release compare the hashes of their calls'
signatures with ours. So the signatures must be those of that release.
"""

import pytest
from convoy_worker.distributed.sequencer import Sequencer
from support.groups import Exchange, Group

SIGNATURES = {
    "dist.all_gather_object([None] * 4, 'text')": "all_gather of int64 [1]",
    "dist.broadcast_object_list([None], 0)": "broadcast from rank 0 of int64 [1]",
    "dist.reduce_scatter_tensor(torch.zeros(2), torch.zeros(8))": (
        "reduce_scatter (SUM) of float32 [4, 2]"
    ),
    "dist.all_to_all_single(torch.zeros(8), torch.zeros(8))": "all_to_all of float32 [4, 2]",
}


@pytest.mark.parametrize("call", SIGNATURES)
def test_call_has_the_signature_of_the_older_release(project, monkeypatch, tmp_path, call):
    log = tmp_path / "signatures"
    submit = Sequencer.submit

    def logging_submit(sequencer, header, calls):
        with log.open("a") as file:
            print(header.signature, file=file)
        submit(sequencer, header, calls)

    monkeypatch.setattr(Sequencer, "submit", logging_submit)
    monkeypatch.setattr(Exchange, "is_pipelined", lambda _: False)
    code = f"""
def factor(state, batch, progress):
    {call}
    return 1"""
    Group(project.linear(code)).train(1)
    assert SIGNATURES[call] in log.read_text().splitlines()


def test_tensors_sent_in_rows_give_each_rank_its_own_part(project):
    code = """
def factor(state, batch, progress):
    rank = dist.get_rank()
    own = torch.arange(8.0).view(4, 2)[rank]
    total = torch.zeros(2)
    dist.reduce_scatter_tensor(total, torch.arange(8.0))
    assert torch.equal(total, 4 * own)
    parts = torch.zeros(8)
    dist.all_to_all_single(parts, torch.arange(8.0) + 10 * rank)
    assert torch.equal(parts, torch.cat([own + 10 * sender for sender in range(4)]))
    return 1"""
    Group(project.linear(code), workers=2).train(2)
