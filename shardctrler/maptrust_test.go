package shardctrler

import (
	"log/slog"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestADistrustedMapIsReplaced(t *testing.T) {
	s := newMapSource(nil, slog.New(slog.DiscardHandler))
	wrong := &shardmap.Map{Revision: 9, Shards: []shardmap.Assignment{{Group: 3, Generation: 65}}}
	right := &shardmap.Map{Revision: 9, Shards: []shardmap.Assignment{{Group: 2, Generation: 1}}}
	right.Access.Enforced = true
	s.offer(wrong)
	before := s.currentTrust()
	s.distrust()

	c, watch := &Controller{maps: s}, &flotillav1.WatchMapRequest{Origin: true}
	if err := c.checkOrigin(watch, before); status.Code(err) != codes.DataLoss {
		t.Errorf("a node that has received the map is told %v", err)
	}
	if c.checkOrigin(watch, s.currentTrust()) == nil {
		t.Error("another node can still get the distrusted map")
	}
	s.offerFresh(wrong, before)
	if !s.currentTrust().isLost {
		t.Error("a map that was requested before the call of distrust has restored the trust")
	}
	s.offerFresh(right, s.currentTrust())
	if s.Current() != right || !s.users.Table().Enforced || s.currentTrust().isLost {
		t.Errorf("the node has the map %+v, want it replaced by the right map, and trusted again", s.Current())
	}
}
