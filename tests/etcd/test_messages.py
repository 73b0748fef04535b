"""The compiled messages match their source."""

import subprocess
import sys
from pathlib import Path

import pytest

from mosaik import etcd


def test_descriptor_set_is_what_the_proto_file_compiles_to(tmp_path: Path) -> None:
    pytest.importorskip("grpc_tools")
    package = Path(etcd.__file__).parent
    compiled = tmp_path / "messages.binpb"
    protoc = [sys.executable, "-m", "grpc_tools.protoc"]
    subprocess.run([*protoc, f"-I{package}", f"-o{compiled}", "messages.proto"], check=True)
    assert compiled.read_bytes() == (package / compiled.name).read_bytes(), "run `make messages`"
