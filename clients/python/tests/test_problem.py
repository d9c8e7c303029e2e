"""The list of problems."""

import quorate
from quorate.testing import eventually


def test_a_problem_has_its_stable_code_its_object_and_its_time(client: quorate.Client) -> None:
    client.shards.define("memberless", "absent", 2)
    found = eventually(lambda: [problem for problem in client.problems().problems if problem.object == "memberless"])
    assert [(problem.code, problem.scope) for problem in found] == [("shard_unserved", "application")]
    assert found[0].since is not None
    assert found[0].runbook.endswith("#quorateshardunserved")
