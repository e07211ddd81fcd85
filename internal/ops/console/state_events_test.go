package console

import (
	"strings"
	"testing"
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
