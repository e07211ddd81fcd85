package console

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

func TestRulesAreShownLikeKeyNames(t *testing.T) {
	before, after := new(State), &State{Events: map[uint64]Event{1: {Kind: "set-user", Subject: "user batch", Reason: "on ~jobs:*"}}}
	change := changeOf(before, after, false /* timeDue */)
	for viewers := range audienceCount {
		for _, sent := range [][]byte{encode(after.shownTo(viewers)), encode(shownTo(viewers, change, before, after))} {
			if text := string(sent); !strings.Contains(text, "user batch") || strings.Contains(text, "jobs") != (viewers == withNames) {
				t.Errorf("audience %d gets %s", viewers, text)
			}
		}
	}
}

func TestFullEtcdsAreNamedLikeKeys(t *testing.T) {
	full := Problem{Kind: concern.EtcdNearlyFull, Text: "The virtual etcd secret has 9 MiB", Command: "flotilla etcd list secret"}
	before, after := new(State), &State{Health: Health{Problems: []Problem{full, full, {Text: "n2 is down"}}}}
	change := changeOf(before, after, false /* timeDue */)
	for viewers := range audienceCount {
		for _, sent := range [][]byte{encode(after.shownTo(viewers)), encode(shownTo(viewers, change, before, after))} {
			text := string(sent)
			if !strings.Contains(text, "virtual etcd") || !strings.Contains(text, "n2 is down") || strings.Contains(text, "secret") != (viewers == withNames) {
				t.Errorf("audience %d gets %s", viewers, text)
			}
		}
	}
}

func TestMovesDoNotHideOtherEvents(t *testing.T) {
	recent := []*flotillav1.Event{{Id: 1, Kind: "add-group"}}
	for id := uint64(2); id <= 1000; id++ {
		recent = append(recent, &flotillav1.Event{Id: id, Kind: "move-done"})
	}
	if events := eventsOf(recent, nil); len(events) != 1+moveEventsMax || events[1].Kind != "add-group" || events[1000].Kind != "move-done" {
		t.Errorf("got %v, want the new group and the latest moves", events)
	}
}
