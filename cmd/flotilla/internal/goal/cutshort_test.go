package goal

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestAForecastThatIsCutShortIsNoDeadEnd(t *testing.T) {
	const line = "planning stopped after 1000 rounds: later steps are not shown"
	unreached := Goal{check: func(Facts) Progress { return Progress{Left: 1} }}
	for forecast, want := range map[*flotillav1.Foresight]bool{
		{CutShort: new(true), WaitingFor: []string{"other words"}}: false,
		{CutShort: new(false), WaitingFor: []string{line}}:         true,
		// Releases up to 0.6.0 send only the lines.
		{WaitingFor: []string{line}}:          false,
		{WaitingFor: []string{"other words"}}: true,
	} {
		if got := unreached.deadEnd(Facts{Map: new(flotillav1.ShardMap)}, forecast); (got != "") != want {
			t.Errorf("%v: got the dead end %q, want one: %v", forecast, got, want)
		}
	}
}
