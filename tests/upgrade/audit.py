"""Compare what ran with what was enqueued."""

from collections import Counter, defaultdict


def audit(journal):
    """Return a list of examples for each kind of fault. After a good run, all are empty."""
    expected = set(journal.said("expected"))
    ran = Counter((kind, label) for kind, label, _ in journal.said("ran"))
    lost = sorted(expected - ran.keys())
    repeated = sorted((ran - Counter(expected)).elements())
    return {
        "Lost jobs": [label for kind, label in lost if kind == "job"],
        "Repeated jobs": [label for kind, label in repeated if kind == "job"],
        "Lost steps": [label for kind, label in lost if kind == "step"],
        "Repeated steps": [label for kind, label in repeated if kind == "step"],
        "Lock violations": list(lock_violations(journal)),
        "Wrong values": journal.first_words("wrong"),
    }


def lock_violations(journal):
    waiting = defaultdict(list)
    holders = {}
    for entry in journal.entries():
        match entry.what, *entry.words:
            case "requested", lock, label:
                waiting[lock].append(label)
            case "entered", lock, label:
                if lock in holders:
                    yield f"{label} overlapped {holders[lock]}"
                if label in waiting[lock][1:]:
                    yield f"{label} overtook {waiting[lock][0]}"
                waiting[lock] = [other for other in waiting[lock] if other != label]
                holders[lock] = label
            case "left", lock:
                holders.pop(lock, None)
