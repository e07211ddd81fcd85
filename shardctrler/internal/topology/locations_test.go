package topology

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestALocationInUseOutlastsThoseThatAreUsedOnce(t *testing.T) {
	s := &State{ClusterID: "cluster", Level: protocol.Level8}
	remember := func(name string) {
		s, _, _ = apply(s, s.Applied+1, 0, []Command{RememberLocation{Digest: shardmap.NameDigest(name)}})
	}
	if remember("nightly"); RemembersLocation(s, "nightly") {
		t.Error("a location is remembered below feature level 9")
	}
	s.Level = protocol.Level9
	remember("nightly")
	for i := range 2 * locationsMax {
		remember(fmt.Sprint("once ", i))
		if !RemembersLocation(s, "nightly") {
			t.Fatalf("the location in use is forgotten after %d others", i+1)
		}
		if i%(locationsMax/4) == 0 {
			remember("nightly")
		}
	}
	if len(s.locations) != locationsMax || RemembersLocation(s, "once 0") {
		t.Errorf("%d locations are remembered, want the latest %d", len(s.locations), locationsMax)
	}
}
