"""A node's Prometheus metrics, and the rules and the dashboard that use them."""

import json
import re

from prometheus_client import CollectorRegistry

from mosaik import Network
from mosaik.monitoring.metrics import MetricsCollector
from tests.docs.pages import ROOT

RULES = ROOT / "deploy" / "prometheus"


def registry_of(network: Network, max_groups: int = 100) -> CollectorRegistry:
    registry = CollectorRegistry()
    registry.register(MetricsCollector(network.monitor(), max_groups=max_groups))
    return registry


def dashboard_queries() -> list[str]:
    dashboard = json.loads((ROOT / "deploy" / "grafana" / "mosaik.json").read_text())
    queries = [each["expr"] for panel in dashboard["panels"] for each in panel.get("targets", ())]
    for variable in dashboard["templating"]["list"]:
        queries += re.findall(r"label_values\((.*), \w+\)", variable["query"])
    return [query.replace("$__rate_interval", "1m") for query in queries]
