"""When a follower relies on its shard, and when it falls back to `amends.workflows`."""

import pytest

from amends.producers.model.followers import PATIENCE_S, REWIND_MAX, UNROUTED_S, Follower, Followers

KEY = b"w"
SINCE, END = 100, 50_000


def following(*, has_shard=True):
    followers = Followers(1)
    followers.has_shard = has_shard
    followers.add(Follower(KEY, lambda status: None, (SINCE,)), 0)
    return followers


def subscribed():
    followers = following()
    followers.expect(KEY, 7, 0, names_shard=True)
    followers.heard_on_shard(KEY, 7, 0, is_guest=False)
    return followers


def starts(followers, now):
    return followers.fall_back(now, (END,)) if now >= followers.next_due_at else {}


def test_a_subscribed_follower_reads_nothing_else():
    followers = subscribed()
    assert starts(followers, 3_600) == {}
    assert followers.needed_partitions() == set()


def test_an_answer_may_arrive_before_the_acknowledgement_of_its_event():
    followers = subscribed()
    followers.heard_on_shard(KEY, 9, 1, is_guest=False)
    followers.expect(KEY, 9, 1, names_shard=False)
    assert starts(followers, 3_600) == {}


def test_without_a_shard_a_follower_falls_back_at_once():
    assert starts(following(has_shard=False), 0) == {0: SINCE}


@pytest.mark.parametrize("is_guest", [False, True])
def test_a_follower_without_a_subscription_misses_nothing_since_it_began(is_guest):
    followers = following()
    if is_guest:
        followers.heard_on_shard(KEY, 7, 0, is_guest=True)
    assert starts(followers, PATIENCE_S / 2) == {}
    assert starts(followers, PATIENCE_S) == {0: SINCE}
    followers.remove(*followers.by_key[KEY])
    assert (followers.needed_partitions(), followers.by_key) == (set(), {})


def test_a_displaced_follower_falls_back_at_once_and_a_zombie_does_not_bring_it_back():
    followers = subscribed()
    followers.heard_on_shard(KEY, 9, 5, is_guest=True)
    followers.heard_on_shard(KEY, 8, 5, is_guest=False)
    assert starts(followers, 5) == {0: SINCE}


def test_a_record_that_predates_the_awaited_event_is_no_answer():
    followers = subscribed()
    followers.expect(KEY, 9, 5, names_shard=False)
    followers.heard_on_shard(KEY, 8, 5, is_guest=False)
    assert starts(followers, 5 + PATIENCE_S) == {0: END - REWIND_MAX}


def test_a_slow_processor_is_not_mistaken_for_one_that_ignores_the_shard():
    followers = subscribed()
    followers.expect(KEY, 9, 5, names_shard=False)
    assert starts(followers, 7)
    followers.heard_by_fallback(KEY, 7, 7)
    assert not followers.finds_unrouted(10)
    followers.heard_by_fallback(KEY, 9, 11)
    followers.heard_on_shard(KEY, 9, 11, is_guest=False)
    assert not followers.finds_unrouted(20)
    assert followers.needed_partitions() == set()


def test_once_a_processor_ignores_the_shard_every_follower_falls_back_for_a_while():
    followers = subscribed()
    followers.add(short := Follower(b"other", lambda status: None, (END,)), 5)
    followers.expect(b"other", 9, 5, names_shard=True)
    followers.heard_by_fallback(b"other", 9, 6)
    followers.remove(short)
    assert followers.finds_unrouted(8)
    assert starts(followers, 8) == {0: SINCE}
    followers.heard_on_shard(KEY, 10, 9, is_guest=False)
    assert followers.needed_partitions() == {0}
    assert not followers.is_routed(9)
    assert followers.is_routed(8 + UNROUTED_S)


def test_an_answer_that_was_not_asked_for_on_the_shard_proves_nothing():
    followers = following()
    followers.expect(KEY, 9, 0, names_shard=False)
    followers.heard_by_fallback(KEY, 9, 2)
    assert not followers.finds_unrouted(10)


def test_a_lookup_does_not_wait_for_the_shard_and_disturbs_no_subscriber():
    passive, active = following(), subscribed()
    for followers in (passive, active):
        followers.give_up_waiting(KEY, 0)
    assert (starts(passive, 0), starts(active, 0)) == ({0: SINCE}, {})
