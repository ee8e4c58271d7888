"""The Sentinel mode of redis-py: sentinel_redis_py.py HOST PORT FOLDER NAME USER PASSWORD [HOST:PORT...]

It writes until FOLDER/stop exists, and reads everything back. The library discovers no sentinels, so it is given all.
"""

import itertools
import sys
from functools import partial
from pathlib import Path

from redis.backoff import ConstantBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

host, port, folder, name, username, password, *others = sys.argv[1:]
sentinels = [(host, int(port))] + [(other.split(":")[0], int(other.split(":")[1])) for other in others]
login = {"username": username, "password": password}
sentinel = Sentinel(sentinels, sentinel_kwargs={**login, "retry": None}, **login)
client = sentinel.master_for(name)
# A connection's own retries never ask the sentinels again, so the application repeats the whole call.
retry = Retry(ConstantBackoff(0.1), 300)

count = 0
for number in itertools.takewhile(lambda _: not Path(folder, "stop").exists(), itertools.count()):
    assert retry.call_with_retry(partial(client.set, f"redis-py:{number}", number), lambda error: print(type(error).__name__))
    count += 1
    Path(folder, "acknowledged.new").write_text(str(count))
    Path(folder, "acknowledged.new").replace(Path(folder, "acknowledged"))

reads = client.pipeline(transaction=False)
for number in range(count):
    reads.get(f"redis-py:{number}")
assert [int(value) for value in reads.execute()] == list(range(count)), "an acknowledged write is lost"
print(f"{count} acknowledged")
