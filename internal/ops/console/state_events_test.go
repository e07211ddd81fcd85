package console

import (
	"strings"
	"testing"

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
