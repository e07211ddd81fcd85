package client

import (
	"bytes"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestOnlyTheReadsOfAGroupFollowItsLargeResponse(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var reads largeReads
		reads.isEnabled.Store(true)
		respond := func(group uint64, commands, answerBytes int) {
			reads.noteRequest(&flotillav1.Request{Id: 1, Group: group})
			answer := frame.EndAnswer(append(frame.BeginAnswer(nil), make([]byte, answerBytes)...), 0)
			reads.noteResponses([]*flotillav1.Response{{Id: 1, Frame: bytes.Repeat(answer, commands)}})
		}
		respond(2, 1, 100_000)
		respond(3, 100, 1000)
		question := wire.LeaderProbe(0)
		question.Group = 2
		for name, q := range map[string]*flotillav1.Request{
			"a group with small values": {Group: 3},
			"a write":                   {Group: 2, Session: new(flotillav1.Session)},
			"a decision":                {Group: 2, Txn: &flotillav1.Txn{Step: flotillav1.Txn_RESOLVE}},
			"a question":                question,
		} {
			if reads.noteRequest(q) {
				t.Errorf("%s uses the connection for large reads", name)
			}
		}
		read := &flotillav1.Request{Group: 2, Frame: []byte{0}}
		if !reads.noteRequest(read) {
			t.Error("a read of the group uses the first connection")
		}
		if time.Sleep(largeReadsTime); reads.noteRequest(read) {
			t.Error("the group's reads do not return to the first connection")
		}
		if respond(4, 1, 100_000); len(reads.endOfGroup) != 1 {
			t.Errorf("got the marks %v, want only that of group 4", reads.endOfGroup)
		}
	})
}
