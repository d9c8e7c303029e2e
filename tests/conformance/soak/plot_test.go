package soak

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"time"
)

const (
	plotLeft, plotWidth, plotTop = 60.0, 720.0, 110.0
	panelHeight, panelGap        = 100.0, 40.0
	// A point is the median of so many seconds.
	secondsPerPoint = 15
	ink             = "#7d8794"
)

var colours = []string{"#3b82f6", "#e5484d", "#2f9e6b"}

type mark struct {
	at   time.Duration
	name string
}

type panel struct {
	title string
	lines [][]float64
}

// plot draws panels with a value for each second, as SVG.
func plot(u *usage, l latency, marks []mark) []byte {
	panels := []panel{
		{title: "Resident memory of each node, MB"}, {title: "Data directory, MB"}, {title: "Open descriptors"},
		{"Median time of an append, ms", [][]float64{l.median}}, {"Its 99th percentile, ms", [][]float64{l.percentile99}},
	}
	for _, node := range u.nodes {
		for i, line := range [][]float64{node.memory, node.disk, node.descriptors} {
			panels[i].lines = append(panels[i].lines, line)
		}
	}
	seconds := len(u.nodes[0].memory)
	x := func(second int) float64 { return plotLeft + plotWidth*float64(second)/float64(seconds) }
	bottom := plotTop + float64(len(panels))*(panelHeight+panelGap) - panelGap

	var svg bytes.Buffer
	write := func(format string, args ...any) { fmt.Fprintf(&svg, format+"\n", args...) }
	write(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 820 %.0f" font-family="sans-serif" font-size="12" fill="%s">`, bottom+30, ink)
	for _, mark := range marks {
		at := x(int(mark.at.Seconds()))
		write(`<path d="M%.0f %.0fV%.0f" stroke="%s" opacity="0.3"/>`, at, plotTop, bottom, ink)
		write(`<text transform="translate(%.0f %.0f) rotate(-45)">%s</text>`, at, plotTop-24, mark.name)
	}
	for minute := 0; minute*60 <= seconds; minute += 10 {
		write(`<text x="%.0f" y="%.0f" text-anchor="middle">%d min</text>`, x(minute*60), bottom+20, minute)
	}
	for i, panel := range panels {
		top := plotTop + float64(i)*(panelHeight+panelGap)
		lines, largest := make([][]float64, len(panel.lines)), 1.0
		for j, line := range panel.lines {
			for chunk := range slices.Chunk(line, secondsPerPoint) {
				lines[j] = append(lines[j], slices.Sorted(slices.Values(chunk))[len(chunk)/2])
			}
			largest = max(largest, slices.Max(lines[j]))
		}
		unit := math.Pow(10, math.Floor(math.Log10(largest)))
		largest = math.Ceil(largest/unit) * unit
		write(`<text x="%.0f" y="%.0f" font-weight="bold">%s</text>`, plotLeft, top-8, panel.title)
		write(`<path d="M%.0f %.0fv%.0fh%.0f" fill="none" stroke="%s"/>`, plotLeft, top, panelHeight, plotWidth, ink)
		write(`<g text-anchor="end"><text x="%.0f" y="%.0f">%.0f</text><text x="%[1]f" y="%.0[4]f">0</text></g>`, plotLeft-6, top+10, largest, top+panelHeight)
		for j, line := range lines {
			var points []byte
			for point, value := range line {
				points = fmt.Appendf(points, "%.0f,%.1f ", x(point*secondsPerPoint), top+panelHeight*(1-value/largest))
			}
			write(`<polyline points="%s" fill="none" stroke="%s" stroke-width="1.5"/>`, bytes.TrimSpace(points), colours[j])
		}
	}
	write("</svg>")
	return svg.Bytes()
}
