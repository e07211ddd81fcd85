package shardkv

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
)

// TestLargeStringsAreRead checks that a get returns the whole string, alone or together with other gets. A request for
// the length needs only the string's first record, and not its pages.
func TestLargeStringsAreRead(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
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

// TestLargeStringsAreWatched checks that a watch reports a paged string like any other string.
func TestLargeStringsAreWatched(t *testing.T) {
	defer largestring.SmallPages(3, 4)() // Even a short string now has pages.
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		s := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0 /* version */, 0))
		s.expect("0 BEGIN @0")
		b.do(newRequest(wirePut(key, "a string")))
		s.expect("0 CHANGES @1 PUT " + key + "=a string@1")
		stateWatch := b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0 /* version */, 0))
		stateWatch.expect("0 BEGIN @1", "0 STATE_END @1 PUT "+key+"=a string@1")
	})
}
