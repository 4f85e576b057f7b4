"""The messages of the contract.

They are in a pool of their own, so that this package and the official client can be in one program, with any version of
protobuf. `contract.binpb` is made of the broker's .proto files, by `tests/test_contract.py`.
"""

from functools import cache
from importlib.resources import files
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_pool = descriptor_pool.DescriptorPool()
for _file in descriptor_pb2.FileDescriptorSet.FromString(files(__package__).joinpath("contract.binpb").read_bytes()).file:
    _pool.Add(_file)


@cache
def messages_of(call: str) -> tuple[Any, Any]:
    """The classes of the request and the answer of `/package.Service/Method`."""
    method = _pool.FindMethodByName(call[1:].replace("/", "."))
    return message_factory.GetMessageClass(method.input_type), message_factory.GetMessageClass(method.output_type)


SESSION = "/danube.stream.v1.Stream/Session"
ClientFrame, BrokerFrame = messages_of(SESSION)
Message = message_factory.GetMessageClass(_pool.FindMessageTypeByName("danube.stream.v1.Message"))
Settle, Step, StepEntry, ReadStepsResponse = (
    message_factory.GetMessageClass(_pool.FindMessageTypeByName(f"danube.{name}"))
    for name in ("stream.v1.Settle", "stream.v1.Step", "task.v1.StepEntry", "task.v1.ReadStepsResponse")
)

_refusals = _pool.FindEnumTypeByName("danube.stream.v1.Refusal").values_by_name
INVALID = _refusals["INVALID"].number
PRECONDITION = _refusals["PRECONDITION"].number
NOT_FOUND = _refusals["NOT_FOUND"].number
MOVED = _refusals["MOVED"].number
# Those after which another try may go well.
PASSING = {_refusals[name].number for name in ("RETRY", "OVERLOADED", "OUT_OF_ORDER", "MOVED")}
