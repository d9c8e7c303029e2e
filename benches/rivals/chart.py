"""Draws the README's chart from the `--json` files of one or more runs. Usage: python3 chart.py RUN.json... >speed.svg"""

import json
import statistics
import sys

ROWS = {
    "puts/s, 1": "Writes, 1 client",
    "puts/s, 64": "Writes, 64 clients",
    "puts/s, 256": "Writes, 256 clients",
    "linearizable reads/s, 1": "Reads, 1 client",
    "linearizable reads/s, 64": "Reads, 64 clients",
    "linearizable reads/s, 256": "Reads, 256 clients",
    "lock+release pairs/s, 1": "Locks, 1 client",
    "lock+release pairs/s, 64": "Locks, 64 clients",
}
LEFT, WIDTH, TOP, STEP = 180, 500, 92, 32

ratios: dict[str, list[float]] = {name: [] for name in ROWS}
for path in sys.argv[1:]:
    with open(path) as file:
        for row in json.load(file)["rows"]:
            ratios.get(row["name"], []).extend(row["ratios"])
end = int(max(map(max, ratios.values()))) + 1
bottom = TOP + STEP * len(ROWS)


def x(ratio: float) -> float:
    return round(LEFT + WIDTH * ratio / end, 1)


title = "Quorate's rate divided by etcd's"
print(f"""<svg xmlns="http://www.w3.org/2000/svg" width="760" height="{bottom + 44}" viewBox="0 0 760 {bottom + 44}" role="img"
     font-family="system-ui, -apple-system, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="15" fill="#1f2933">
<title>{title}</title>
<rect x="0.5" y="0.5" width="759" height="{bottom + 43}" rx="14" fill="#fff" stroke="#e5e7eb"/>
<text x="24" y="36" font-size="17" font-weight="600">{title}</text>
<text x="24" y="60" font-size="14" fill="#52606d">Bar: the median of {len(ratios["puts/s, 1"])} rounds. \
Line: from the lowest round to the highest.</text>""")
for row, (name, label) in enumerate(ROWS.items()):
    y, median = TOP + STEP * row + 12, statistics.median(ratios[name])
    low, high = x(min(ratios[name])), x(max(ratios[name]))
    print(f"""<text x="{LEFT - 12}" y="{y + 5}" text-anchor="end">{label}</text>
<rect x="{LEFT}" y="{y - 10}" width="{round(x(median) - LEFT, 1)}" height="20" rx="3" fill="#93b4f7"/>
<path d="M{low} {y - 5}v10m0 -5H{high}m0 -5v10" stroke="#1f2933" stroke-width="1.5" fill="none"/>
<text x="{high + 10}" y="{y + 5}" font-weight="600">{median:.1f}</text>""")
print(f'<path d="M{LEFT} {bottom}h{WIDTH}" stroke="#9aa5b1"/>')
print(f'<path d="M{x(1)} {TOP - 10}V{bottom}" stroke="#d97706" stroke-width="2" stroke-dasharray="5 4"/>')
for tick in range(end + 1):
    label = "1: as fast as etcd" if tick == 1 else tick
    print(f'<text x="{x(tick)}" y="{bottom + 22}" font-size="14" fill="#52606d" text-anchor="middle">{label}</text>')
print("</svg>")
