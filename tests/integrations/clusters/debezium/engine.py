#!/usr/bin/env python3
"""Runs a connector on Debezium's embedded engine, and prints each record as Kafka Connect would produce it.

The arguments are the connector's file and the port of PostgreSQL. A record is one line of JSON, with lists for bytes.
"""

import importlib
import json
import sys
from pathlib import Path
from typing import Any

# Imported by name, because the type checker runs without these packages.
jpype: Any = importlib.import_module("jpype")
pydbzengine: Any = importlib.import_module("pydbzengine")


def listed(data: Any) -> list[int] | None:
    return None if data is None else list(bytes(data))


class Printer:
    """Applies the connector's converters, which the engine leaves to its user."""

    def __init__(self, config: dict[str, str]) -> None:
        self.config = config

    def converter(self, part: str) -> Any:
        converter = jpype.JClass(self.config[f"{part}.converter"])()
        converter.configure(jpype.JClass("java.util.HashMap")(), part == "key")
        return converter

    def handleJsonBatch(self, records: list[Any]) -> None:
        keys, values, headers = (self.converter(part) for part in ("key", "value", "header"))
        for record in (event.value() for event in records):
            topic = record.topic()
            line = {
                "topic": str(topic),
                "key": listed(keys.fromConnectData(topic, record.keySchema(), record.key())),
                "payload": listed(values.fromConnectData(topic, record.valueSchema(), record.value())),
                "headers": {
                    # Receivers read a header without a value as an empty one.
                    str(it.key()): listed(headers.fromConnectHeader(topic, it.key(), it.schema(), it.value())) or []
                    for it in record.headers()
                },
            }
            print(f"record {json.dumps(line)}", flush=True)


def main() -> None:
    connector = json.loads(Path(sys.argv[1]).read_text())
    properties = connector["config"] | {
        "name": connector["name"],
        "database.port": sys.argv[2],
        "offset.storage": "org.apache.kafka.connect.storage.MemoryOffsetBackingStore",
    }
    pydbzengine.DebeziumEngine(properties, Printer(properties), format="connect").run()


if __name__ == "__main__":
    main()
