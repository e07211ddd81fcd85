package topology

import (
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

func TestMovesPushOutOnlyThemselves(t *testing.T) {
	// Each draft gets events of other kinds, then those of moves, and then other kinds again.
	for _, test := range []struct {
		level                uint32
		before, moves, after int
		wantMoves            int
		wantOldest           EventID
	}{
		{protocol.Level8, 10, 2 * EventsMax, 0, EventsMax, EventsMax + 11},
		{protocol.Level9, 10, 2 * EventsMax, 0, EventsMax - 10, 1},
		{protocol.Level9, EventsMax, EventsMax, 0, moveEventsKept, moveEventsKept + 1},
		{protocol.Level9, 0, EventsMax, EventsMax, 0, EventsMax + 1},
	} {
		d := newDraft(&State{Level: test.level}, 1, 1)
		for i := range test.before + test.moves + test.after {
			isMove := i >= test.before && i < test.before+test.moves
			d.addEvent(Choose(isMove, [...]string{"move", "move-served", "move-done"}[i%3], "move-failed"), "shard 1", "")
		}
		trimEvents(d)
		moves := len(Without(d.Events, func(e Event) bool { return e.Kind == "move-failed" }))
		if len(d.Events) != EventsMax || moves != test.wantMoves || d.Events[0].ID != test.wantOldest {
			t.Errorf("%+v: %d events are kept from ID %d on, and %d are routine moves", test, len(d.Events), d.Events[0].ID, moves)
		}
	}
}

func TestBoundsOfTheState(t *testing.T) {
	d := newDraft(new(State), 1, 1)
	for range EventsMax + 10 {
		d.addEvent("kind", "subject", strings.Repeat("x", reasonMax+1))
	}
	for range configsMax + 10 {
		d.addConfig("reason", nil, nil)
	}
	s, _ := d.finish()
	if len(s.Events) != EventsMax || s.Events[0].ID != 11 || len(s.Events[0].Reason) != reasonMax {
		t.Errorf("%d events are stored from ID %d on, want eventsMax from ID 11 on, with truncated reasons", len(s.Events), s.Events[0].ID)
	}
	if len(s.Configs) != configsMax || s.Configs[0].Num != 11 {
		t.Errorf("%d configs are stored from number %d on, want configsMax from number 11 on", len(s.Configs), s.Configs[0].Num)
	}
	var forgotten *ForgottenConfigError
	if _, err := s.Query(10); !errors.As(err, &forgotten) || forgotten.Oldest != 11 {
		t.Errorf("the query for the deleted config 10 returned %v, want a ForgottenConfigError", err)
	}
	if c, err := s.Query(11); err != nil || c.Num != 11 {
		t.Errorf("the query for config 11 returned %v, %v; want that config", c, err)
	}
	if c, err := s.Query(0); err != nil || c.Num != configsMax+10 {
		t.Errorf("the query for the latest config returned %v, %v; want the one that was added last", c, err)
	}
	if _, err := s.Query(configsMax + 11); !errors.Is(err, ErrNoConfig) {
		t.Errorf("the query for a future config returned %v, want ErrNoConfig", err)
	}
}
