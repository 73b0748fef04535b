#!/bin/sh
# hatchling 1.33.0: if an extra refers to another extra of the same project under an environment marker, the wheel's
# metadata has that extra's requirements without the marker. A marker on any other requirement is kept.
# Seen: "idna; extra == 'all'", but "six; (python_version < '3.15') and extra == 'all'".
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q hatchling==1.33.0
mkdir "$work/project"
cd "$work/project"
touch sample.py
cat > pyproject.toml <<'TOML'
[project]
name = "sample"
version = "1"

[project.optional-dependencies]
names = ["idna"]
all = ["sample[names]; python_version < '3.15'", "six; python_version < '3.15'"]
TOML
"$work/venv/bin/python" - <<'PY'
import zipfile

from hatchling.build import build_wheel

metadata = zipfile.ZipFile("dist/" + build_wheel("dist")).read("sample-1.dist-info/METADATA").decode()
found = [line.removeprefix("Requires-Dist: ") for line in metadata.splitlines() if "extra == 'all'" in line]
print(*found, sep="\n")
assert found == ["idna; extra == 'all'", "six; (python_version < '3.15') and extra == 'all'"]
PY
