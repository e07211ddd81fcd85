package main

import (
	"fmt"
	"io"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// bar shows progress on a terminal. If the output is not a terminal, out is nil and bar shows nothing.
type bar struct {
	out        io.Writer
	shownLines int
}

func newBar(out io.Writer) *bar {
	if !isTerminal(out) {
		return &bar{}
	}
	return &bar{out: out}
}

// barLinesMax limits the number of lines that are shown at once.
const barLinesMax = 8

// show replaces the lines on the terminal. Long lines are truncated, because clear could not erase a wrapped line.
func (b *bar) show(lines []string) {
	if b.out == nil {
		return
	}
	b.clear()
	if hidden := len(lines) - barLinesMax; hidden > 0 {
		lines = append(lines[:barLinesMax:barLinesMax], fmt.Sprintf("and %d more", hidden))
	}
	fmt.Fprintf(b.out, "%s%s\n%s", disableWrap, strings.Join(lines, "\n"), enableWrap)
	b.shownLines = len(lines)
}

// These are ANSI escape sequences.
const (
	disableWrap = "\x1b[?7l"
	enableWrap  = "\x1b[?7h"
	eraseLine   = "\x1b[1A\x1b[2K"
)

// clear removes the lines from the terminal.
func (b *bar) clear() {
	for ; b.shownLines > 0; b.shownLines-- {
		fmt.Fprint(b.out, eraseLine)
	}
}

const barWidth = 24

// barText draws a bar that is filled to the fraction done/total.
func barText(done, total int64) string {
	filledWidth := 0
	if total > 0 {
		filledWidth = int(max(0, min(done, total)) * barWidth / total)
	}
	return "[" + strings.Repeat("=", filledWidth) + strings.Repeat(" ", barWidth-filledWidth) + "]"
}

func moveLine(m *flotillav1.Move) string {
	text := fmt.Sprintf("shard %-5d %3d > %-3d %s %-12s %s", m.Shard, m.From, m.To, barText(m.BytesDone, m.BytesTotal), m.Phase, moveProgress(m)+rateText(m, time.Now()))
	if m.WaitingFor != "" {
		text += "  waiting for " + m.WaitingFor
	}
	return text
}
