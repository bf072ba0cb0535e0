"""Operators press what is offered, also on stale pages, and accept no risk. No refund is paid twice or lost."""

import random

import pytest

from amends.console.decisions.model import Action, ActionRequest, BulkFilter, Target
from amends.processors.state_machine.partition import Partition

REPEATS = {"retry", "retry-now", "edit-args", "acknowledge", "pause", "resume"}
TOOLS = {
    "plain": {},
    "patient": {"attempts": 3, "backoff": "10m", "backoff_cap": "10m"},
    "keyed": {"keyed": True},
    "patient_keyed": {"keyed": True, "attempts": 3, "backoff": "10m", "backoff_cap": "10m"},
    "verified": {"verify": True},
}


def offered_requests(service, subjects):
    for target, subject in subjects:
        for option in service.options(target, subject, "ann"):
            if option.action in REPEATS:
                arguments = option.inputs[0].value if option.inputs[0].name == "arguments" else None
                version, step_id = option.version, option.step_id
                yield ActionRequest(
                    option.action, option.target, option.id, "why", version, step_id, arguments=arguments
                )


def fail_over(pipeline, changelog):
    old = pipeline.partition
    changelog.update(old.changes())
    pipeline.partition = Partition(0, old._config)
    for key, value in changelog.items():
        pipeline.partition.restore(key, value)
    pipeline.partition.restored(old.applied_to)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_no_refund_is_paid_twice_or_silently_left_unpaid(bench, seed):
    chance, pipeline, bank = random.Random(seed), bench.pipeline, bench.bank
    services, pages, previews, changelog = [bench.service(), bench.service()], [], [], {}
    pausable = [(Target.LANE, "shop"), (Target.TOOL, "keyed"), (Target.TOOL, "plain")]
    for name, options in TOOLS.items():
        bank.mode = chance.choice(["down", "down", "drop"])
        bench.fail(name, bank.tool(name, **options))
    for _ in range(40):
        service, by = chance.choice(services), chance.choice(["ann", "bob"])
        subjects = [*pausable, *((Target.WORKFLOW, name) for name in TOOLS)]
        subjects += [(Target.INCIDENT, each.incident_id) for each in bench.open_incidents()]
        pages += offered_requests(service, chance.sample(subjects, 2))
        match chance.choice(["press", "press", "press", "preview", "run", "service", "wait", "failover", "processor"]):
            case "press" if pages:
                service.perform(chance.choice(pages[-8:]), by)
            case "preview":
                previews.append(
                    (service, service.preview(chance.choice([Action.RETRY, Action.REDRIVE]), BulkFilter(), by))
                )
            case "run" if previews:
                service, preview = chance.choice(previews)
                service.run(preview.id, by, "why")
            case "service":
                bank.mode = chance.choice(["down", "drop", "drop", "up"])
            case "wait":
                pipeline.pass_by(chance.choice([60_000, 1_800_000, 3_500_000]))
            case "failover":
                fail_over(pipeline, changelog)
            case "processor":
                chance.choice([bench.stop_processor, bench.start_processor])()
        pipeline.work(chance.choice([1, 2]), compensator=chance.random() < 0.5)
    bench.start_processor()
    bank.mode = "up"
    for target, name in pausable:
        services[0].perform(ActionRequest(Action.RESUME, target, name, "why"), "ann")
    for _ in range(3):
        pipeline.work(15)
        pipeline.pass_by(600_000)
    assert max(bank.refunds.values(), default=0) <= 1
    assert [name for name in TOOLS if not bank.refunds[name] and not bench.open_incidents(name)] == []
