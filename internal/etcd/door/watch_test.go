package door

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
)

// Kubernetes lists everything again when its watch ends with "no leader", which would add to an overload.
func TestOverloadIsNoLossOfTheLeader(t *testing.T) {
	for failure, want := range map[error]error{virtual.ErrOverloaded: nil, virtual.ErrNoAnswers: rpctypes.ErrGRPCNoLeader} {
		w := &watchStream{wantsLeader: true, feed: &feed{state: feedState{err: failure}}}
		if err := w.round(); !errors.Is(err, want) {
			t.Errorf("after %q the stream gets %v, want %v", failure, err, want)
		}
	}
}
