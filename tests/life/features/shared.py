"""Workers join and leave a shared subscription, which gets each message at least once."""

from ..clients.mqtt_wire import MqttConnection
from ..delivery import Receiver, Session, review
from ..registry import Event, action, feature, hook
from ..waiting import eventually

feature("shared", 0.4)

GROUP = "$share/crew/"
WORKERS_MAX = 3


class Crew(Receiver):
    """All members together. The subscription keeps its position while none is connected."""

    is_ordered = False
    # A shared subscription has no queue of its own, only a position in the log.
    safe_queue_bytes = 0

    def __init__(self, life, topic_filter):
        super().__init__(life, "crew")
        self.filter = self.reported_name = GROUP + topic_filter
        self._workers = []
        session = life.history.sessions[self.name] = Session(qos=1, is_persistent=True)
        session.subscribe(topic_filter, life.ledger.next_number())

    @property
    def workers(self):
        self._workers = [worker for worker in self._workers if not worker.is_closed]
        return self._workers

    def add_worker(self):
        life = self.life

        def join():
            gateway, name = life.some_gateway(), f"worker-{life.ledger.next_number()}"
            worker = MqttConnection(gateway.mqtt, life.random.choice([3, 5]), self.inbox)
            worker.connect(name, life.site.admin, window=life.random.choice([1, 3, 1000]))
            worker.subscribe(self.filter, 1)
            life.note(f"{name} joins {self.filter} at {gateway}")
            return worker

        worker = eventually(join, "Bounded")
        self._workers.append(worker)

    def prepare_to_receive(self):
        for worker in self.workers:
            worker.resume()
        if not self.workers:
            self.add_worker()

    def may_get_again(self, first, again):
        # On a site, messages also move between gateways when members come and go.
        return "site" in self.life.features or first.connection.is_closed


@hook(Event.READY, needs="subscribers shared")
def found_crew(life):
    review(life)
    is_plant = "devices" in life.features and life.chance(0.5)
    life.crew = Crew(life, "plant/#" if is_plant else "home/#")
    life.crew.add_worker()


@action(4, needs="subscribers shared")
def change_crew(life):
    workers = life.crew.workers
    if not workers or len(workers) < WORKERS_MAX and life.chance(0.4):
        return life.crew.add_worker()
    worker, change = (
        life.random.choice(workers),
        life.random.choice(["stall", "disconnect", "vanish"]),
    )
    life.note(f"a worker is to {change}")
    getattr(worker, change)()


@hook(Event.CARDS_LOST, needs="subscribers shared")
def dismiss_crew(life):
    for worker in life.crew.workers:
        worker.vanish()
    review(life)
