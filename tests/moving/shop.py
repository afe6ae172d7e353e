"""Tasks that record their effects."""

from vtrr_django import Snooze


class Shop:
    def __init__(self, queue):
        self.effects = effects = []
        self.interruption = lambda: Snooze(600)

        @queue.task(name="order", store_result=True, max_retries=0)
        def order(task, name):
            paid = task.state("paid", [])
            for number in task.iterate("lines", [1]):
                task.step("pay", effects.append, f"pay {name}")
                paid.append(number)
            task.progress(1, 2, name)
            task.step("ship", self._ship, name)
            return paid

        @queue.task(name="note", store_result=True)
        def note(task, value):
            effects.append(str(value))
            return value

        @queue.task(name="summary")
        def summary(task, batch):
            effects.append("summary {completed} {failed} {cancelled}".format(**batch))

        self.order, self.note, self.summary = order, note, summary

    def _ship(self, name):
        if self.interruption:
            raise self.interruption()
        self.effects.append(f"ship {name}")
