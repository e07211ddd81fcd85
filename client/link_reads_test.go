package client

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestOnlyTheReadsOfAGroupFollowItsLargeResponse(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var reads largeReads
		reads.noteResponse(2)
		question := wire.LeaderProbe(0)
		question.Group = 2
		for name, q := range map[string]*flotillav1.Request{
			"another group": {Group: 3},
			"a write":       {Group: 2, Session: new(flotillav1.Session)},
			"a decision":    {Group: 2, Txn: &flotillav1.Txn{Step: flotillav1.Txn_RESOLVE}},
			"a question":    question,
		} {
			if reads.includes(q) {
				t.Errorf("%s uses the connection for large reads", name)
			}
		}
		read := &flotillav1.Request{Group: 2, Frame: []byte{0}}
		if !reads.includes(read) {
			t.Error("a read of the group uses the first connection")
		}
		if time.Sleep(largeReadsTime); reads.includes(read) {
			t.Error("the group's reads do not return to the first connection")
		}
	})
}
