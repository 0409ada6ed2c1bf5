"""Compiles and runs shapes on one version of the library, and says what each of them did."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from shape import Shape

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
BUILD = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()

MANIFEST = """
[workspace]

[package]
name = "idem-shapes"
edition = "2024"

[lib]
path = "lib.rs"

[dependencies]
futures-executor = "0.3"
idem-sqlx = {{ path = "{library}", features = ["effects", "tracing"] }}
sqlx = {{ version = "0.9", default-features = false, features = ["runtime-tokio", "sqlite-bundled"] }}
tokio = {{ version = "1", features = ["macros", "rt"] }}
tracing = "0.1"

[profile.dev]
debug = false
"""

# A program is compiled again after an error in one of its shapes, so small programs save time.
SHAPES_IN_A_PROGRAM = 60


def build(library: Path) -> list[str]:
    """Builds the library in this directory. Returns the options with which rustc finds it and the other crates."""
    package = BUILD / "shapes"
    package.mkdir(parents=True, exist_ok=True)
    (package / "Cargo.toml").write_text(MANIFEST.format(library=library))
    (package / "lib.rs").touch()
    shutil.copy(ROOT / "Cargo.lock", package)
    command = ["cargo", "build", "--quiet", f"--target-dir={BUILD}", "--message-format=json-render-diagnostics"]
    options: list[str] = []
    for message in map(json.loads, subprocess.check_output(command, cwd=package).splitlines()):
        options += {f"-Ldependency={Path(file).parent}" for file in message.get("filenames", [])}
        name = message.get("target", {}).get("name")
        if name in ("futures_executor", "idem", "sqlx", "tokio", "tracing"):
            options.append(f"--extern={name}={message['filenames'][0]}")
    return options


def observe(shapes: list[Shape], source: Callable[[Shape, int], str], options: list[str]) -> dict[str, str]:
    """Returns what each shape did, by its name."""
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        runs = []
        for edition in {shape.edition for shape in shapes}:
            numbers = [number for number, shape in enumerate(shapes) if shape.edition == edition]
            for start in range(0, len(numbers), SHAPES_IN_A_PROGRAM):
                modules = {number: source(shapes[number], number) for number in numbers[start:][:SHAPES_IN_A_PROGRAM]}
                runs.append(threads.submit(run_program, modules, [f"--edition={edition}", *options]))
        facts = {number: fact for run in runs for number, fact in run.result().items()}
    return {shape.name: facts[number] for number, shape in enumerate(shapes)}


def run_program(modules: dict[int, str], options: list[str]) -> dict[int, str]:
    """Compiles the modules as one program, leaves out those with errors, and runs the rest."""
    facts: dict[int, str] = {}
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        shutil.copy(HERE / "support.rs", directory)
        for number, module in modules.items():
            (directory / f"shape_{number}.rs").write_text(module)

        while True:
            diagnostics = compile_program(directory, [number for number in modules if number not in facts], options)
            if not diagnostics["error"]:
                break
            facts |= {number: f"error {' '.join(sorted(set(codes)))}" for number, codes in diagnostics["error"].items()}

        done = subprocess.run([directory / "main"], cwd=directory, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            sys.exit(done.stderr)
        for line in done.stdout.splitlines():
            digits, fact = line.split(" ", 1)
            warnings = sorted(diagnostics["warning"][int(digits)])
            facts[int(digits)] = "; ".join([fact, *warnings])
    return facts


def compile_program(directory: Path, numbers: list[int], options: list[str]) -> dict[str, dict[int, list[str]]]:
    """Returns the codes of rustc's diagnostics, by their level and their shape."""
    modules = "".join(f"mod shape_{number};" for number in numbers)
    calls = "".join(f"({number}, shape_{number}::call)," for number in numbers)
    (directory / "main.rs").write_text(f"#[macro_use] mod support; {modules} fn main() {{ support::run(&[{calls}]) }}")
    command = ["rustc", str(directory / "main.rs"), f"--out-dir={directory}", "--error-format=json", *options]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    found: dict[str, dict[int, list[str]]] = defaultdict(lambda: defaultdict(list))
    messages = [json.loads(line) for line in done.stderr.splitlines()]
    for message in messages:
        number = shape_at(next((span for span in message["spans"] if span["is_primary"]), None))
        if number is not None:
            found[message["level"]][number].append(message["code"]["code"] if message["code"] else message["message"])
    if done.returncode != 0 and not found["error"]:
        sys.exit("".join(message["rendered"] for message in messages))
    return found


def shape_at(span: dict[str, Any] | None) -> int | None:
    """The number of the shape that has this span, or has called the macro that has it."""
    while span:
        name = Path(span["file_name"]).stem
        if name.startswith("shape_"):
            return int(name.removeprefix("shape_"))
        span = span["expansion"] and span["expansion"]["span"]
    return None
