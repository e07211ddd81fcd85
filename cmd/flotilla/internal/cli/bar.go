package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Bar shows progress on a terminal. If the output is not a terminal, Out is nil and Bar shows nothing.
type Bar struct {
	Out        io.Writer
	shownLines int
}

func NewBar(out io.Writer) *Bar {
	if !IsTerminal(out) {
		return &Bar{}
	}
	return &Bar{Out: out}
}

// barLinesMax limits the number of lines that are shown at once.
const barLinesMax = 8

// Show replaces the lines on the terminal. Long lines are truncated, because clear could not erase a wrapped line.
func (b *Bar) Show(lines []string) {
	if b.Out == nil {
		return
	}
	b.Clear()
	if hidden := len(lines) - barLinesMax; hidden > 0 {
		lines = append(lines[:barLinesMax:barLinesMax], fmt.Sprintf("and %d more", hidden))
	}
	fmt.Fprintf(b.Out, "%s%s\n%s", DisableWrap, strings.Join(lines, "\n"), EnableWrap)
	b.shownLines = len(lines)
}

// These are ANSI escape sequences.
const (
	DisableWrap = "\x1b[?7l"
	EnableWrap  = "\x1b[?7h"
	eraseLine   = "\x1b[1A\x1b[2K"
)

// Clear removes the lines from the terminal.
func (b *Bar) Clear() {
	for ; b.shownLines > 0; b.shownLines-- {
		fmt.Fprint(b.Out, eraseLine)
	}
}

const barWidth = 24

// BarText draws a bar that is filled to the fraction done/total.
func BarText(done, total int64) string {
	filledWidth := 0
	if total > 0 {
		filledWidth = int(max(0, min(done, total)) * barWidth / total)
	}
	return "[" + strings.Repeat("=", filledWidth) + strings.Repeat(" ", barWidth-filledWidth) + "]"
}

func MoveLine(m *flotillav1.Move) string {
	text := fmt.Sprintf("shard %-5d %3d > %-3d %s %-12s %s", m.Shard, m.From, m.To, BarText(m.BytesDone, m.BytesTotal), m.Phase, MoveProgress(m)+RateText(m, time.Now()))
	if m.WaitingFor != "" {
		text += "  waiting for " + m.WaitingFor
	}
	return text
}
