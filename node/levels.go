package node

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// openLevels finds out which feature level the stores are prepared for. If a crash has left only
// one of them prepared for a level, it prepares the other one too.
func (s *stores) openLevels() (*protocol.Levels, error) {
	prepared := max(s.log.ForNode.Level(), s.states.ForNode.Level())
	if err := s.prepare(prepared); err != nil {
		return nil, err
	}
	supported := protocol.OwnRange()
	return protocol.NewLevels(supported.Current, max(supported.Oldest, prepared), s.prepare), nil
}

// prepare durably prepares the stores for a feature level. The log is first, because a node opens
// it first: an older build then stops before it changes anything.
func (s *stores) prepare(level uint32) error {
	if err := s.log.ForNode.Prepare(level); err != nil {
		return err
	}
	return s.states.ForNode.Prepare(level)
}

// level returns the feature level to which this node raises the groups that it leads. That
// is the level of the shard map, once this node is prepared for it.
func (n *Node) level() uint32 {
	m := n.ctrl.Maps().Current()
	if m == nil {
		return protocol.Lowest
	}
	return min(m.Level, n.levels.Prepared())
}

// followLevel prepares the node for the feature level of a shard map. If this build is too
// old for it, the node stops. All members are prepared before the cluster gets a level, so
// this has an effect only if the node missed that step.
func (n *Node) followLevel(m *shardmap.Map) error {
	err := n.levels.Prepare(m.Level)
	if _, tooOld := errors.AsType[*protocol.TooOldError](err); tooOld {
		n.fail(err)
	}
	return err
}
