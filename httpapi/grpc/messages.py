"""Protobuf classes for the messages in methods.py, and their conversion to and from the JSON of the HTTP API."""

import asyncio
import math
import re
from codecs import BOM_UTF8
from datetime import datetime
from functools import cache
from typing import Any

import msgspec
from google.protobuf import descriptor_pool, message_factory, timestamp_pb2, unknown_fields
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto

from httpapi.formats.decode import did_you_mean, shorten
from httpapi.framework.parsing import decode_json
from httpapi.grpc.methods import MESSAGES, METHODS, SERVICE
from httpapi.grpc.schema import PACKAGE, PROTO_FILE, TIMESTAMP, Field, Message, has_optional_label, numbered
from node.base.exact_json import decode_exact
from node.interface.errors import FieldError, Invalid, Malformed

ITEMS_MAX = 1024
"""Entries of a repeated field or map in a request. It only bounds the conversion: every field has a lower limit."""

Json = dict[str, Any]


@cache
def file_descriptor() -> FileDescriptor:
    """Build the API's descriptors, and register them in the default pool, which server reflection reads."""
    recorded = PROTO_FILE.read_text()
    file = FileDescriptorProto(
        name=PROTO_FILE.name, package=PACKAGE, syntax="proto3", dependency=[timestamp_pb2.DESCRIPTOR.name]
    )
    for message in MESSAGES:
        _declare(file.message_type.add(name=message.name), message, recorded)
    service = file.service.add(name=SERVICE)
    for method in METHODS:
        service.method.add(
            name=method.name,
            input_type=f".{PACKAGE}.{method.request.name}",
            output_type=f".{PACKAGE}.{method.response.name}",
            server_streaming=method.is_streaming or None,
        )
    added: FileDescriptor = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
    return added


def _declare(declared: DescriptorProto, message: Message, recorded: str) -> None:
    if message.tag is not None:
        declared.oneof_decl.add(name=message.tag)
    for number, member in numbered(message, recorded):
        kind = f"{PACKAGE}.{member.type.name}" if isinstance(member.type, Message) else member.type
        if member.shape == "map":
            entry = declared.nested_type.add(name=f"{member.name.title().replace('_', '')}Entry")
            entry.options.map_entry = True
            entry.field.extend([_declaration("key", 1, "string"), _declaration("value", 2, kind)])
            kind = f"{PACKAGE}.{message.name}.{entry.name}"
        field = _declaration(member.name, number, kind)
        if member.shape in ("repeated", "map"):
            field.label = field.LABEL_REPEATED
        elif message.tag is not None:
            field.oneof_index = 0
        elif has_optional_label(message, member):  # which protoc implements as a oneof with one field
            field.proto3_optional, field.oneof_index = True, len(declared.oneof_decl)
            declared.oneof_decl.add(name=f"_{member.name}")
        declared.field.append(field)


def _declaration(name: str, number: int, kind: str) -> FieldDescriptorProto:
    typed: Json = {"type": "TYPE_MESSAGE", "type_name": f".{kind}"} if "." in kind else {"type": f"TYPE_{kind.upper()}"}
    json_name = re.sub(r"_(.)", lambda match: match[1].upper(), name)  # as protoc sets it
    return FieldDescriptorProto(
        name=name, json_name=json_name, number=number, label=FieldDescriptorProto.LABEL_OPTIONAL, **typed
    )


def new(message: Message) -> Any:
    """Return an empty protobuf object of a message."""
    return message_factory.GetMessageClass(file_descriptor().message_types_by_name[message.name])()


def to_json(message: Message, source: Any, path: str = "") -> Json:
    """Return the fields that are set in a request, as the HTTP API names them. Raises Invalid."""
    if unknown := unknown_fields.UnknownFieldSet(source):  # Ignoring it would run a job without one of its settings.
        reason = f"has the unknown field number {unknown[0].field_number}; upgrade the node, or omit the field"
        raise _invalid(path.removesuffix("."), reason)
    given = {descriptor.name: value for descriptor, value in source.ListFields()}
    values = {
        member.key: _json_value(member, given[member.name], path + member.name)
        for member in message.fields
        if member.name in given
    }
    if message.tag is not None:
        for tag, members in values.items():
            return {message.tag: tag, **members}
    return values


def _json_value(member: Field, value: Any, path: str) -> Any:
    if member.shape == "json":
        try:
            decode_json(value.encode(), "The value")
        except Malformed as error:
            raise _invalid(path, str(error)) from None
        return decode_exact(value.encode().removeprefix(BOM_UTF8))
    if member.shape == "single":
        return _json_item(member, value, path)
    if len(value) > ITEMS_MAX:
        raise _invalid(path, f"has more than {ITEMS_MAX} entries")
    if member.shape == "map":
        return dict(sorted(value.items()))  # Maps have no order, and a repeated request must have the same body.
    return [_json_item(member, item, f"{path}[{index}]") for index, item in enumerate(value)]


def _json_item(member: Field, value: Any, path: str) -> Any:
    if isinstance(member.type, Message):
        return to_json(member.type, value, f"{path}.")
    if member.type == "double" and not math.isfinite(value):  # JSON would turn it into null
        raise _invalid(path, "must be a finite number")
    return value


def add_reset(message: Message, patch: Json, path: str) -> None:
    """Add to a JSON merge patch the null that resets the field at `path`. Raises Invalid."""
    name, _, rest = path.partition(".")
    fields = {member.name: member for member in message.fields}
    if (member := fields.get(name)) is None:
        raise _invalid("reset_fields", f"names the unknown field {shorten(name)}{did_you_mean(name, list(fields))}")
    if message.tag is not None and isinstance(member.type, Message):
        if patch.setdefault(message.tag, name) != name:
            raise _invalid("reset_fields", f"names a field of {name}, but the {message.tag} is {patch[message.tag]}")
        add_reset(member.type, patch, rest)
    elif not rest:
        _set_null(patch, member.key)
    elif member.shape == "map" and isinstance(inner := patch.setdefault(member.key, {}), dict):
        _set_null(inner, rest)
    elif member.shape == "single" and isinstance(member.type, Message) and patch.setdefault(name, {}) is not None:
        add_reset(member.type, patch[name], rest)
    else:
        raise _invalid("reset_fields", f"cannot reset a part of {name}; reset only the whole field")


def _set_null(patch: Json, key: str) -> None:
    if patch.setdefault(key, None) is not None:
        raise _invalid("reset_fields", f"names {shorten(key)}, which the request also sets; remove one of them")


def request_path(message: Message, values: Any, path: str) -> str:
    """Translate the path of a field error in the JSON `values`, such as target.url, to target.http.url."""
    if path == message.tag and not values:
        return ""
    if message.tag is not None and isinstance(values, dict) and message.tag in values:
        path = values[message.tag] if path == message.tag else f"{values[message.tag]}.{path}"
        values = {values[message.tag]: values}
    key, dot, rest = path.partition(".")
    member = next((member for member in message.fields if member.key == key), None)
    if member is not None and rest and isinstance(member.type, Message):
        rest = request_path(member.type, values.get(key) if isinstance(values, dict) else None, rest)
    return (key if member is None else member.name) + (dot + rest if rest else "")


async def fill(message: Message, target: Any, values: Json) -> None:
    """Set the fields of the protobuf object `target` from a JSON response. Yields between the items of a list."""
    target.SetInParent()
    if message.tag is not None:
        values = {values[message.tag]: values}
    for member in message.fields:
        value: Any = values if member.shape == "inline" else values.get(member.key)
        if value is None:
            continue
        if isinstance(member.type, Message) and member.shape == "repeated":
            for item in value:
                await fill(member.type, getattr(target, member.name).add(), item)
                await asyncio.sleep(0)
        elif isinstance(member.type, Message):
            await fill(member.type, getattr(target, member.name), value)
        elif member.shape == "repeated":
            getattr(target, member.name).extend(value if isinstance(value, list) else [value])
        elif member.shape == "map":
            getattr(target, member.name).update(value)
        elif member.type == TIMESTAMP:
            getattr(target, member.name).FromDatetime(datetime.fromisoformat(value))
        else:
            setattr(target, member.name, msgspec.json.encode(value).decode() if member.shape == "json" else value)


def _invalid(path: str, message: str) -> Invalid:
    return Invalid(errors=[FieldError(path=path, message=message)])
