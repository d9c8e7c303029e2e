"""Draws the README's chart from the file of `rivals table --json`. Usage: python3 chart.py TABLE.json >speed.svg"""

import json
import statistics
import sys

ROWS = {
    "put, 1 at once": "etcd: writes, 1 client",
    "put, 256 at once": "etcd: writes, 256 clients",
    "get, 1 at once": "etcd: reads, 1 client",
    "get, 256 at once": "etcd: reads, 256 clients",
    "lock, 1 at once": "etcd: locks, 1 client",
    "lock, 64 at once": "etcd: locks, 64 clients",
    "append, 1 at once": "JetStream: events, 1 writer",
    "append, 64 at once": "JetStream: events, 64 writers",
}
LEFT, WIDTH, TOP, STEP = 250, 440, 92, 32

with open(sys.argv[1]) as file:
    ratios: dict[str, list[float]] = json.load(file)
end = int(max(map(max, ratios.values()))) + 1
bottom = TOP + STEP * len(ROWS)


def x(ratio: float) -> float:
    return round(LEFT + WIDTH * ratio / end, 1)


title = "Quorate's rate divided by the rival's"
print(f"""<svg xmlns="http://www.w3.org/2000/svg" width="760" height="{bottom + 44}" viewBox="0 0 760 {bottom + 44}" role="img"
     font-family="system-ui, -apple-system, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="15" fill="#1f2933">
<title>{title}</title>
<rect x="0.5" y="0.5" width="759" height="{bottom + 43}" rx="14" fill="#fff" stroke="#e5e7eb"/>
<text x="24" y="36" font-size="17" font-weight="600">{title}</text>
<text x="24" y="60" font-size="14" fill="#52606d">Bar: the median of {len(ratios["put, 1 at once"])} turns. \
Line: from the lowest turn to the highest.</text>""")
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
    label = "1: as fast" if tick == 1 else tick
    print(f'<text x="{x(tick)}" y="{bottom + 22}" font-size="14" fill="#52606d" text-anchor="middle">{label}</text>')
print("</svg>")
