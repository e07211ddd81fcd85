package requests

import (
	"bytes"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestASessionMayCountFromZero checks that a write with the sequence number 0 is recognized when it is retried, provided
// that its session has a birth.
func TestASessionMayCountFromZero(t *testing.T) {
	for _, op := range []*flotillav1.Op{
		{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("k")}}},
		{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: bytes.Fields([]byte("INCR k")), Keys: []uint32{1}}}},
	} {
		decodedSession := func(client uint64, birth int64, seq uint64) machine.Session {
			r, err := Decode(&flotillav1.Request{Ops: []*flotillav1.Op{op}, Session: &flotillav1.Session{ClientId: client, BirthMs: birth, Seq: seq}}, shardmap.Sharding{Shards: 1}, nil)
			if err != nil {
				t.Fatalf("decoding %v failed: %v", op, err)
			}
			if r.Program != nil {
				return r.Program.Session
			}
			return r.Write.Session
		}
		if s := decodedSession(7 /* client */, 0 /* birth */, 0 /* seq */); s.Seq != 0 {
			t.Errorf("%v without a creation time and a sequence number has the session %v, want none", op, s)
		}
		seqZeroSession := decodedSession(7 /* client */, 1 /* birth */, 0 /* seq */)
		if seqZeroSession.Seq == 0 || seqZeroSession != decodedSession(7, 1, 0) {
			t.Errorf("%v with seq 0: a retry of %v is not recognized", op, seqZeroSession)
		}
		if seqZeroSession.ID == decodedSession(7, 1, 1).ID || seqZeroSession.ID == decodedSession(8, 1, 0).ID {
			t.Errorf("%v with seq 0 shares the record %v with another write", op, seqZeroSession)
		}
	}
}
