package shardkv

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// serveAtLevel3 is like withServer, but at feature level 3.
func serveAtLevel3(t *testing.T, test func(t *testing.T, b *testServer)) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.level.Store(protocol.Level3)
		time.Sleep(10 * time.Second)
		test(t, b)
	})
}

// TestLargeStringsAreRead checks that a get returns the whole string, alone or together with other gets. A request for
// the length needs only the string's first record, and not its pages.
func TestLargeStringsAreRead(t *testing.T) {
	serveAtLevel3(t, func(t *testing.T, b *testServer) {
		key, text := keyIn(0), strings.Repeat("large", 1<<20)
		b.wantCode(b.do(newRequest(wirePut(key, text))), flotillav1.Code_OK)
		for _, ops := range [][]*flotillav1.Op{{wireGet(key)}, {wireGet(key), wireGet(key)}} {
			for _, r := range b.wantCode(b.do(newRequest(ops...)), flotillav1.Code_OK).Results {
				if string(r.Value) != text || r.Type != 0 {
					t.Errorf("one of %d gets returns %d bytes of type %d, want the whole string", len(ops), len(r.Value), r.Type)
				}
			}
		}
		getLength := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key), NoValue: true}}}
		if r := b.wantCode(b.do(newRequest(getLength)), flotillav1.Code_OK).Results[0]; r.Number != int64(len(text)) {
			t.Errorf("the string has %d bytes, want %d", r.Number, len(text))
		}
	})
}

// TestLargeStringsNeedALevel checks that the size limit of release 0.2.0 applies below level 3.
func TestLargeStringsNeedALevel(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.level.Store(protocol.Level2)
		time.Sleep(10 * time.Second)
		r := b.wantCode(b.do(newRequest(wirePut(keyIn(0), strings.Repeat("x", limits.ValueBytesMax+1)))), flotillav1.Code_INVALID)
		if !strings.Contains(r.Message, "4194304 bytes") {
			t.Errorf("the message is %q, want it to name the limit of 4194304 bytes", r.Message)
		}
	})
}

// TestLargeStringsAreWatched checks that a watch reports a paged string like any other string.
func TestLargeStringsAreWatched(t *testing.T) {
	defer largestring.SmallPages(3, 4)() // Even a short string now has pages.
	serveAtLevel3(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		s := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0 /* version */, 0))
		s.expect("0 BEGIN @0")
		b.do(newRequest(wirePut(key, "a string")))
		s.expect("0 CHANGES @1 PUT " + key + "=a string@1")
		stateWatch := b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0 /* version */, 0))
		stateWatch.expect("0 BEGIN @1", "0 STATE_END @1 PUT "+key+"=a string@1")
	})
}
