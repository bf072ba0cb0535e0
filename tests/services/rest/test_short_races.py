"""The shortest stories for cases that the generated races reach only now and then."""

from tests.services.rest.races import protect
from tests.services.rest.shapes import Shape, serve_contacts

ADA = ("main", "ada")
OTHER_ADA = ("other", "ada")


def test_a_partial_put_is_left_to_an_operator_after_a_204_and_a_lagging_read():
    with serve_contacts(Shape("PUT", answer="204", stale_reads=1)) as contacts, protect(contacts) as (box, agent):
        contacts.add(ADA, {"name": "first", "phone": "first"})
        with box.failing_workflow():
            contacts.send_update(agent, ADA, {"name": "agent"})
        [unconfirmed] = box.incidents()
        assert "not restored: phone" in unconfirmed.detail
        box.decide(unconfirmed, "retry", no_effect=True)
        [incident] = box.incidents()
        assert "phone changed around the call" in incident.detail
        box.decide(incident, "undo-anyway")
        assert contacts.read_all()[ADA].get("phone") == "first"


def test_a_conflict_does_not_hold_back_another_tenants_update():
    with serve_contacts(Shape()) as contacts, protect(contacts) as (box, agent):
        contacts.add(ADA, {"name": "first"})
        contacts.add(OTHER_ADA, {"name": "first"})
        with box.failing_workflow():
            contacts.send_update(agent, OTHER_ADA, {"name": "one"})
            contacts.send_update(agent, ADA, {"name": "two"})
            contacts.edit(ADA, {"name": "colleague"})
        assert contacts.read_all()[OTHER_ADA]["name"] == "first"


def test_an_edit_just_after_a_restore_survives_a_lagging_read():
    def edit_after_restore(method):
        if methods.count("PUT") == 2 and methods[-1] == "PUT":
            contacts.edit(ADA, {"name": "colleague"})
        methods.append(method)

    methods = []
    with serve_contacts(Shape("PUT", stale_reads=1)) as contacts, protect(contacts, edit_after_restore) as (box, agent):
        contacts.add(ADA, {"name": "first"})
        with box.failing_workflow():
            contacts.send_update(agent, ADA, {"name": "agent", "phone": "agent"})
        assert contacts.read_all()[ADA]["name"] == "colleague"


def test_two_tenants_objects_with_one_id_are_both_deleted():
    with serve_contacts(Shape(tenants=("main", "other"))) as contacts, protect(contacts) as (box, agent):
        with box.failing_workflow():
            for tenant in ("main", "other"):
                contacts.send_create(agent, tenant, {"name": tenant})
            assert contacts.read_all().keys() == {("main", "0"), ("other", "0")}
        assert (contacts.read_all(), box.incidents()) == ({}, [])
