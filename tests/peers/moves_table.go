package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"
)

// moveRow identifies the results that are compared with each other.
type moveRow struct {
	caseName   string
	valueBytes int
	rate       int
}

// moveResult is what was measured for one move.
type moveResult struct {
	moveRow
	side string
	// bytes is the size of all keys and values, also of those that did not have to move.
	bytes int
	// elapsed is the whole time since the order. took is the part in which something was copied.
	elapsed, took, cpu time.Duration
	bytesWritten       int64
	// copiedToLeast is what was stored anew, as a multiple of moveCase.leastCopied. It is 0 if the case has none.
	copiedToLeast float64
	// p99 is 0 if there were no clients.
	p99 time.Duration
	// throughput is the requests a second at full load, and otherwise 0.
	throughput float64
	notes      string
}

// mediansOfMoves returns one result for each row and side, with the median of each figure, and the notes of a middle round.
func mediansOfMoves(results []moveResult) (medians []moveResult) {
	for len(results) > 0 {
		var rounds, others []moveResult
		for _, r := range results {
			if r.moveRow == results[0].moveRow && r.side == results[0].side {
				rounds = append(rounds, r)
			} else {
				others = append(others, r)
			}
		}
		slices.SortFunc(rounds, func(a, b moveResult) int { return cmp.Compare(a.elapsed, b.elapsed) })
		m := rounds[len(rounds)/2]
		m.elapsed = medianBy(rounds, func(r moveResult) time.Duration { return r.elapsed })
		m.took = medianBy(rounds, func(r moveResult) time.Duration { return r.took })
		m.cpu = medianBy(rounds, func(r moveResult) time.Duration { return r.cpu })
		m.bytesWritten = medianBy(rounds, func(r moveResult) int64 { return r.bytesWritten })
		m.copiedToLeast = medianBy(rounds, func(r moveResult) float64 { return r.copiedToLeast })
		m.p99 = medianBy(rounds, func(r moveResult) time.Duration { return r.p99 })
		m.throughput = medianBy(rounds, func(r moveResult) float64 { return r.throughput })
		medians, results = append(medians, m), others
	}
	return medians
}

func medianBy[N ~int64 | ~float64](rounds []moveResult, figure func(moveResult) N) N {
	var values []float64
	for _, r := range rounds {
		values = append(values, float64(figure(r)))
	}
	return N(medianOfValues(values))
}

func (r moveResult) megabytesPerSecond() float64 {
	return ratio(float64(r.bytes)/1e6, r.took.Seconds())
}

func (r moveResult) cpuSecondsPerGigabyte() float64 {
	return r.cpu.Seconds() / (float64(r.bytes) / 1e9)
}

func rateText(rate int) string {
	if rate == fullLoad {
		return "full"
	}
	return strconv.Itoa(rate)
}

// cells returns the result's line of the table. Unless baseline is nil, it adds the ratios to that result.
func (r moveResult) cells(baseline *moveResult) []string {
	withRatio := func(format string, number func(moveResult) float64) string {
		text := formatOrDash(format, number(r))
		if baseline != nil && number(*baseline) > 0 {
			text += fmt.Sprintf(" (%.2fx)", number(r)/number(*baseline))
		}
		return text
	}
	return []string{
		r.caseName, strconv.Itoa(r.valueBytes), fmt.Sprintf("%.0f", float64(r.bytes)/1e6), rateText(r.rate), r.side,
		withRatio("%.1f", func(r moveResult) float64 { return r.elapsed.Seconds() }),
		withRatio("%.1f", moveResult.megabytesPerSecond),
		withRatio("%.0f", moveResult.cpuSecondsPerGigabyte),
		withRatio("%.1f", func(r moveResult) float64 { return r.p99.Seconds() * 1000 }),
		withRatio("%.0f", func(r moveResult) float64 { return r.throughput }),
		formatOrDash("%.2f", r.copiedToLeast),
		fmt.Sprintf("%.1f", float64(r.bytesWritten)/float64(r.bytes)),
		r.notes,
	}
}

// printMoveResults writes a table in Markdown, in which the sides of a row follow each other.
func printMoveResults(out io.Writer, results []moveResult) {
	firstOf := func(row moveRow) int {
		return slices.IndexFunc(results, func(r moveResult) bool { return r.moveRow == row })
	}
	sorted := slices.Clone(results)
	slices.SortStableFunc(sorted, func(a, b moveResult) int { return cmp.Compare(firstOf(a.moveRow), firstOf(b.moveRow)) })
	var lines [][]string
	for _, r := range sorted {
		var baseline *moveResult
		if first := &results[firstOf(r.moveRow)]; first.side == sideBefore && r.side != sideBefore {
			baseline = first
		}
		lines = append(lines, r.cells(baseline))
	}
	printTable(out, "Moves, as medians. In parentheses: the ratio to the side before.", []string{"case", "bytes of a value", "MB", "requests/s", "side",
		"seconds", "MB/s while copying", "CPU seconds for a GB", "clients' p99 ms", "requests/s at full load", "copied to least",
		"bytes written and sent for each byte", "notes"}, lines)
}
