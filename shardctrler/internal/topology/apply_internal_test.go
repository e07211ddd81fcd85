package topology

import (
	"errors"
	"strings"
	"testing"
)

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
