package client

import (
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestALoginNeedsNewNodes: without a map, the client sends no request that an old node would run as another user.
func TestALoginNeedsNewNodes(t *testing.T) {
	for level, want := range map[uint32]error{protocol.Level3: errNoLogins, protocol.Level4: nil} {
		w := newMapWatch(Options{User: "app"})
		m := &shardmap.Map{ClusterID: "c", Revision: 1, Level: level, Shards: make([]shardmap.Assignment, 1)}
		_, err := w.update(mapcodec.Version{}, mapcodec.Encode(m))
		if !errors.Is(err, want) || (w.Current() == nil) != (want != nil) {
			t.Errorf("level %d: %v, and the map is %v", level, err, w.Current())
		}
	}
}

func TestALoginIsSentOrRefused(t *testing.T) {
	type otherDialer struct{ *GRPCDialer }
	for _, o := range []Options{
		{User: "app", Dialer: otherDialer{}},
		{Password: "secret", Maps: new(mapWatch)},
		{User: strings.Repeat("x", 257)},
		{Password: strings.Repeat("x", passwordBytesMax+1)},
	} {
		o.Servers = []string{"127.0.0.1:1"}
		if err := o.complete(); err == nil {
			t.Errorf("%.40v is accepted", o)
		}
	}
	shared := new(GRPCDialer)
	o := Options{Servers: []string{"127.0.0.1:1"}, Dialer: shared, User: "app"}
	if err := o.complete(); err != nil || len(shared.Options) > 0 {
		t.Errorf("%v; the caller's dialer has %d options", err, len(shared.Options))
	}
}
