package cli

import (
	"bytes"
	"strings"
	"testing"
)

// TestTheProgressBarErasesItsLines checks that the bar erases its lines, and turns off line wrapping.
func TestTheProgressBarErasesItsLines(t *testing.T) {
	var out bytes.Buffer
	b := &Bar{Out: &out}
	b.Show([]string{"a", "b"})
	out.Reset()
	b.Show(make([]string, barLinesMax+3))
	if got := out.String(); strings.Count(got, eraseLine) != 2 || !strings.Contains(got, "and 3 more") || !strings.HasPrefix(strings.TrimPrefix(got, eraseLine+eraseLine), DisableWrap) || !strings.HasSuffix(got, EnableWrap) {
		t.Errorf("got %q, want two erased lines and then a truncated list without wrapping", got)
	}
	out.Reset()
	b.Clear()
	if strings.Count(out.String(), eraseLine) != barLinesMax+1 {
		t.Errorf("got %q from clear, want all lines erased", out.String())
	}
	(&Bar{}).Show([]string{"nobody sees it"})
}
