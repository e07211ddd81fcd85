package requests

import (
	"bytes"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A write with seq 0 has no record, so a retry would apply it again.
func TestASessionCountsFromOne(t *testing.T) {
	run := func(line string, reads bool) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: bytes.Fields([]byte(line)), Keys: []uint32{1}, Reads: reads}}}
	}
	for op, writes := range map[*flotillav1.Op]bool{
		{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("k")}}}: true,
		{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("k")}}}: false,
		run("INCR k", false): true,
		run("GET k", true):   false,
	} {
		q := &flotillav1.Request{Ops: []*flotillav1.Op{op}, Session: new(flotillav1.Session)}
		if _, err := Decode(q, 1, nil); err != nil {
			t.Errorf("%v with an empty session: %v", op, err)
		}
		q.Session = &flotillav1.Session{ClientId: 7, BirthMs: 1}
		if _, err := Decode(q, 1, nil); (err != nil) != writes || writes && !strings.Contains(err.Error(), "from 1") {
			t.Errorf("%v with seq 0: %v", op, err)
		}
	}
}
