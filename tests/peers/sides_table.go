package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// rowResult is what was measured for a row.
type rowResult struct {
	sideRow
	// rounds has the costs of both sides in each round.
	rounds [][2]cost
	// isDisturbed is true if a leader or the shard map has changed during the row.
	isDisturbed bool
}

// ratios returns the median, the lowest and the highest ratio of the rounds. It divides within each round, because the
// machine's speed differs between rounds.
func (r rowResult) ratios() (median, lowest, highest float64) {
	var all []float64
	for _, sides := range r.rounds {
		all = append(all, ratio(sides[0].cpuMicrosPerRequest, sides[1].cpuMicrosPerRequest))
	}
	return medianOfValues(all), slices.Min(all), slices.Max(all)
}

// medians formats the median of one number for both sides.
func (r rowResult) medians(format string, number func(cost) float64) string {
	var texts []string
	for side := range r.sides {
		var values []float64
		for _, sides := range r.rounds {
			values = append(values, number(sides[side]))
		}
		texts = append(texts, fmt.Sprintf(format, medianOfValues(values)))
	}
	return strings.Join(texts, "; ")
}

// timeouts returns the number of a side's calls that have timed out in all rounds.
func (r rowResult) timeouts(side int) (sum int64) {
	for _, sides := range r.rounds {
		sum += sides[side].timeouts
	}
	return sum
}

// cells returns the row's line of its table.
func (r rowResult) cells() []string {
	title := r.title
	if r.isDisturbed {
		title += " (DISTURBED: leaders or shards changed)"
	}
	if first, second := r.timeouts(0), r.timeouts(1); first+second > 0 {
		title += fmt.Sprintf(" (TIMED OUT: %d; %d calls)", first, second)
	}
	cells := []string{title, r.medians("%.1f", func(c cost) float64 { return c.cpuMicrosPerRequest })}
	if median, lowest, highest := r.ratios(); r.comparesBuilds() {
		cells = append(cells, fmt.Sprintf("%.2f (%.2f to %.2f)", median, lowest, highest))
	} else {
		cells = append(cells, fmt.Sprintf("%.0f %% (%.0f to %.0f)", 100*median, 100*lowest, 100*highest))
	}
	return append(cells,
		r.medians("%.0f", func(c cost) float64 { return c.requestsPerSecond }),
		r.medians("%.2f", func(c cost) float64 { return c.callsPerRequest }),
		r.medians("%.0f", func(c cost) float64 { return c.memoryMB }))
}

// summary is the line that reports the row as soon as it is measured.
func (r rowResult) summary() string { return r.name + " | " + strings.Join(r.cells(), " | ") }

// printResults writes the table of gains and the table of efficiency in Markdown. It omits a table without rows.
func printResults(out io.Writer, results []rowResult) {
	var gains, scales [][]string
	for _, r := range results {
		if r.comparesBuilds() {
			gains = append(gains, r.cells())
		} else {
			scales = append(scales, r.cells())
		}
	}
	costColumns := []string{"requests/s", "read and write calls for a request", "servers' MB"}
	printTable(out, "Gains. Each pair is: the baseline; the new build.",
		append([]string{"load", "servers' CPU us for a request", "gain"}, costColumns...), gains)
	printTable(out, "Efficiency. Each pair is: four clusters of 3 nodes; one of 12.",
		append([]string{"load", "servers' CPU us for a request", "efficiency"}, costColumns...), scales)
}

func printTable(out io.Writer, caption string, columns []string, lines [][]string) {
	if len(lines) == 0 {
		return
	}
	fmt.Fprintf(out, "\n%s\n\n| %s |\n|%s\n", caption, strings.Join(columns, " | "), strings.Repeat("---|", len(columns)))
	for _, cells := range lines {
		fmt.Fprintf(out, "| %s |\n", strings.Join(cells, " | "))
	}
}
