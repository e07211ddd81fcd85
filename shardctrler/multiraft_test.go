package shardctrler

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// An idle leader without a quorum does not count as a leader. It has not noticed that its followers are gone, and
// steps down with the next request.
func TestAnIdleLeaderWithoutAQuorumDoesNotCountAsLeader(t *testing.T) {
	for _, c := range []struct{ asleep, quorum, leads bool }{
		{asleep: true, quorum: false, leads: false},
		{asleep: true, quorum: true, leads: true},
		{asleep: false, quorum: false, leads: true},
	} {
		s := multiraft.GroupStatus{Asleep: c.asleep, HasQuorum: c.quorum, LeaderView: multiraft.LeaderView{Role: raft.Leader, Leader: raft.Member{Replica: 1, Node: 1}}}
		if st := statusFromMultiraft(s); st.IsLeader != c.leads || (st.Leader.Node != 0) != c.leads {
			t.Errorf("for the case %+v, the status has the wrong leader: %+v", c, st)
		}
	}
}
