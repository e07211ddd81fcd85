package replicas

import (
	"context"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Compare waits until all replicas of each group hold the same keys, values and versions, and
// returns the number of keys. All nodes must run, and clients must have stopped.
//
// It retries because a shard or a replica may be moving, and a write with an unknown outcome may still be applied. A
// real difference does not go away.
func Compare(c *cluster.Cluster) (keys int, err error) {
	err = wait.Poll(wait.Deadline, func() error {
		keys = 0
		m := c.Map()
		for _, group := range m.Groups {
			n, err := compareGroup(c, m, group)
			if err != nil {
				return fmt.Errorf("group %d: %w", group.Id, err)
			}
			keys += n
		}
		return nil
	})
	return keys, err
}

func compareGroup(c *cluster.Cluster, m *flotillav1.ShardMap, group *flotillav1.Group) (keys int, err error) {
	var shards []Shard
	for i, owner := range m.Shards {
		if owner.Group == group.Id {
			shards = append(shards, Shard{Shard: uint64(i), Group: group.Id})
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	nodesByDigest := make(map[string][]string)
	for _, n := range m.Nodes {
		if !slices.ContainsFunc(group.Members, func(member *flotillav1.GroupMember) bool { return member.NodeId == n.Id }) {
			continue
		}
		i := slices.Index(c.Servers(), n.Addr)
		if i < 0 {
			return 0, fmt.Errorf("it has a replica on %s, which is gone", n.Name)
		}
		var digest string
		if digest, keys, err = Digest(ctx, flotillav1.NewKVClient(c.Conn(i)), shards); err != nil {
			return 0, fmt.Errorf("%s: %w", n.Name, err)
		}
		nodesByDigest[digest] = append(nodesByDigest[digest], fmt.Sprintf("%s with %d keys", n.Name, keys))
	}
	if len(nodesByDigest) != 1 {
		return 0, fmt.Errorf("the replicas differ; nodes by digest: %v", nodesByDigest)
	}
	return keys, nil
}
