package topology

import "github.com/flotilla-kv/flotilla/shardctrler/shardmap"

// drawLevel9 adds the commands of release 0.9.0.
func drawLevel9(h *history, c Command) Command {
	switch c := c.(type) {
	case Init:
		c.Protection = drawProtection(h)
		return c
	case RaiseLevel:
		c.Protection = drawProtection(h)
		return c
	}
	if len(h.state.Nodes) == 0 {
		return c
	}
	if h.state.recoveredUsers.isReplaceable && h.intN(3) == 0 {
		return drawRecoverUsers(h)
	}
	switch h.intN(100) {
	case 0, 1:
		names := []string{drawCommonName(h), drawCommonName(h)}
		return NameCertificates{Node: pick(h, h.state.Nodes).ID, Names: names[:h.intN(3)]}
	case 2:
		return h.asOrder(PutUser{Name: drawCommonName(h), Rules: "on"})
	case 3:
		return h.asOrder(DeleteUsers{Names: []string{drawCommonName(h)}})
	case 4:
		return RememberLocation{Digest: uint64(h.intN(8))}
	case 5:
		return h.asOrder(AddFormerUsers{Digests: []uint64{shardmap.NameDigest(drawCommonName(h))}})
	case 6:
		return h.asOrder(NoteServed{Shard: h.shard(), Move: h.move()})
	}
	return c
}

func drawRecoverUsers(h *history) RecoverUsers {
	return RecoverUsers{Node: h.node(), Revision: h.state.recoveredUsers.revision + uint64(h.intN(3)), Enforced: h.intN(2) == 0,
		Users: []shardmap.User{{Name: drawCommonName(h), Rules: pick(h, []string{"on", "off"})}}, FormerUsers: []uint64{shardmap.NameDigest("gone")}}
}

func drawCommonName(h *history) string {
	return pick(h, []string{"", "default", "n1", "n2", "n3", "n4", "ops"})
}

func drawProtection(h *history) Protection {
	if h.intN(3) == 0 {
		return Protection{}
	}
	return Protection{Nodes: []shardmap.NodeCertificate{{Node: 1, Name: drawCommonName(h)}}, Users: []PutUser{{Name: "ops", Rules: "on", RedactedRules: "on"}}}
}
