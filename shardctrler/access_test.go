package shardctrler

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func TestLimitsOfUsersNeedLevel7(t *testing.T) {
	for _, c := range []struct {
		level     uint32
		rule      string
		isRefused bool
	}{
		{protocol.Level6, "max-rate=5", true},
		{protocol.Level6, "max-connections=5", true},
		{protocol.Level6, "max-rate=0", false},
		{protocol.Level7, "max-rate=5", false},
	} {
		s := new(topology.State)
		s.Level = c.level
		set := &flotillav1.SetUser{Name: []byte("batch"), Rules: [][]byte{[]byte("on"), []byte(c.rule)}}
		_, err := accessCommand(s, &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_SetUser{SetUser: set}})
		if (err != nil) != c.isRefused || (err != nil && !strings.Contains(err.Error(), "flotilla upgrade finish")) {
			t.Errorf("%s at level %d: %v; want a refusal: %v", c.rule, c.level, err, c.isRefused)
		}
	}
}
