import itertools

from tests.support.checkers.ledger import Ledger, Numbers, duplicated


def test_only_owed_messages_must_be_found_and_only_sent_ones_may_be() -> None:
    ledger = Ledger(dict.fromkeys("abcd"), set("ab"))
    assert ledger.lost(set("acx")) == {"b"}
    assert ledger.invented("acx") == {"x"}
    assert duplicated("acxc") == ["c"]


def test_order_is_required_only_among_the_messages_of_one_publisher() -> None:
    ledger = Ledger({"b": "ann", "a": "ann", "c": "bob"})
    assert ledger.reordered("cbxa") == set()
    assert ledger.reordered("acxb") == {"b"}


def test_losses_are_found_without_expanding_ranges() -> None:
    ledger = Ledger(owed=Numbers([range(1, 10**12)]))
    assert str(ledger.lost(Numbers([range(4, 7), range(8, 10**13)]))) == "1-3, 7"


def test_ranges_of_numbers_behave_like_a_set() -> None:
    ranges = list(itertools.starmap(range, itertools.combinations(range(6), 2)))
    for additions in itertools.product(ranges, repeat=3):
        numbers, model = Numbers(), set[int]()
        for added in additions:
            inside, outside = numbers.split(added)
            assert all(inside + outside)
            assert (set().union(*inside), set().union(*outside)) == (model & set(added), set(added) - model)
            numbers.add(added)
            model.update(added)
        assert len(numbers) == len(model)
        assert len(numbers.ranges()) == sum(number + 1 not in model for number in model)
