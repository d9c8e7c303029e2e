"""Compares what the application has found with what it expects, and computes the results of its queries."""

import contextlib


@contextlib.contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__} was raised")


def same(found, expected):
    for at, (one, other) in enumerate(zip(found, expected)):
        assert one == other, f"item {at} is {one} instead of {other}"
    assert len(found) == len(expected), f"{len(found)} items instead of {len(expected)}"


def exactly(found, expected):
    """Also requires that damaged copies are rejected, which an empty or uniform list could not show."""
    same(found, expected)
    for damaged in (found[1:], found[:-1], found + found[-1:], found[::-1]):
        try:
            same(damaged, expected)
        except AssertionError:
            continue
        raise AssertionError(f"the check accepts a damaged copy of {found}")


def results(orders):
    """The events of each query for the orders 1 to `orders`."""
    totals, sums = [], {}
    for n in range(1, orders + 1):
        sums[n % 3] = sums.get(n % 3, 0) + n
        totals.append(("UPDATE_AFTER" if n > 3 else "INSERT", {"customer": n % 3, "total": sums[n % 3]}))
    # Order N has second N as its time, so a window closes with the first or second order after it.
    windows = [range(max(start, 1), start + 100) for start in range(0, orders - 100, 100)]
    return {
        "totals": totals,
        "windows": [("INSERT", {"low": window[0], "total": sum(window)}) for window in windows],
        "halves": [("INSERT", {"n": n, "half": n // 2}) for n in range(2, orders + 1, 2)],
    }
