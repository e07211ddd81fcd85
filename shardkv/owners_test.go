package shardkv

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
)

func TestAnOwnerNeedsAGroupAtLevel6(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		open := ownership.Command{Op: ownership.Open, ID: ownership.NewID([ownership.RandomBytes]byte{1}), Operands: [][]byte{[]byte("1000")}}
		op := &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: open.Args()}}}
		b.level.Store(protocol.Level5)
		if r := b.wantCode(b.do(newRequest(op)), flotillav1.Code_INVALID); !strings.Contains(r.Message, "upgrade finish") {
			t.Errorf("the refusal at level 5 is %q, want the remedy in it", r.Message)
		}
		// The cluster has the level, and the group is about to get it.
		b.level.Store(protocol.Level6)
		b.wantCode(b.do(newRequest(op)), flotillav1.Code_BUSY)
	})
}
