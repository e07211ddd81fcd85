package topology

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The feature level decides what applying an entry does. Nodes of level 1 and of later releases form one config
// group until an operator finishes the upgrade. So code that changes what is stored or returned must check
// [State.Has], and keep the behaviour of earlier levels.

// ErrLevelRose refuses a registration that was proposed before the feature level rose. Such a registration does not say
// which levels the node supports. The node can register again at once.
var ErrLevelRose = errors.New("the cluster's feature level has just risen: register again")

// RaiseLevel raises the feature level of the cluster. It is refused if a member of the cluster is not among Nodes.
// Its result is nil.
type RaiseLevel struct {
	Level uint32
	// Nodes are the nodes that support the level and have marked their files with it.
	Nodes []raft.NodeID
	// The field By says who asked for the upgrade and why. It appears in the event.
	By string
	// Protection is ignored unless the cluster reaches feature level 9 with this command.
	Protection Protection
}

func (RaiseLevel) tag() byte { return tagRaiseLevel }

func (d *draft) raiseLevel(c RaiseLevel) error {
	if d.Has(c.Level) {
		return Stalef("the cluster already has feature level %d", d.FeatureLevel())
	}
	for _, n := range d.Nodes {
		if n.State != shardmap.NodeRemoved && !slices.Contains(c.Nodes, n.ID) {
			return Stalef("node %d (%s) has joined and is not known to support feature level %d: try again", n.ID, n.Name, c.Level)
		}
	}
	previousLevel := d.FeatureLevel()
	reachesLevel9 := previousLevel < protocol.Level9 && c.Level >= protocol.Level9
	if err := c.Protection.check(&d.State); reachesLevel9 && err != nil {
		return err
	}
	d.setLevel(c.Level)
	if previousLevel < protocol.Level7 && d.Has(protocol.Level7) {
		earlierPinsOfMoves(&d.State).store(d)
		setZoneArrival(d, zoneArrivalInEvents(d.Events, time.UnixMilli(d.Time)))
	}
	// At level 1, a recovery may have left a config that assigns no shards. From level 2 on, each config must assign
	// them all.
	if len(d.DataGroups()) > 0 && len(d.Config().Owners) == 0 {
		d.addConfig("the config group was recovered from before its first config: each shard belongs where it is", d.Owners(), nil)
	}
	d.addEvent("raise-level", "cluster", fmt.Sprintf("from feature level %d to %d, by %s; prepared nodes: %s", previousLevel, c.Level, c.By, phrase.IDs(c.Nodes)))
	if reachesLevel9 {
		c.Protection.applyTo(d)
	}
	return nil
}

// checkLevel refuses to register a node that does not support the cluster's level.
func (s *State) checkLevel(c Register) error {
	switch {
	case !s.Has(protocol.Level2) || c.Highest >= s.FeatureLevel():
		return nil
	case c.Highest == 0:
		return ErrLevelRose
	}
	return Stalef("the cluster has feature level %d, and node %q supports only levels up to %d: start a newer version on it", s.FeatureLevel(), c.Name, c.Highest)
}
