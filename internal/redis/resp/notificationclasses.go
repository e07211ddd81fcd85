package resp

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/keyevents"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// notificationClasses is the setting notify-keyspace-events as this node knows it.
//
// The cluster stores the setting, and the shard map carries it. So it also holds at nodes that
// restart or join. A client may write and subscribe at other nodes as soon as CONFIG SET returns, before their maps have
// the change. So the node that has made the change also announces it.
//
// Until a value is stored, one that only removes letters of the default is only announced, and holds until the nodes
// restart. Such a change needs no config group.
type notificationClasses struct {
	cluster *cluster
	hub     *pubsub.Hub
	// store changes a setting of the cluster.
	store func(ctx context.Context, name, value string) error
	// announced is the newest announcement, or nil.
	announced atomic.Pointer[announcedClasses]
}

// announcedClasses is the payload of the topic keyevents.Name: the letters, and then a space and the revision unless
// that is 0.
type announcedClasses struct {
	classes keyevents.Classes
	// revision is that of a shard map with these classes. It is 0 if they are not stored.
	revision uint64
}

// current returns the enabled classes.
func (n *notificationClasses) current() keyevents.Classes {
	m, announced := n.cluster.backend.Map(), n.announced.Load()
	isInMap := m != nil && m.KeyspaceEvents != ""
	switch {
	case announced != nil && (!isInMap || announced.revision > m.Revision):
		return announced.classes
	case isInMap:
		classes, _ := keyevents.ParseStored(m.KeyspaceEvents)
		return classes
	}
	return keyevents.Default
}

// isStored reports whether this node knows that the cluster stores a value.
func (n *notificationClasses) isStored() bool {
	announced := n.announced.Load()
	return n.cluster.backend.Map().KeyspaceEvents != "" || (announced != nil && announced.revision > 0)
}

// set enables exactly the given classes at all nodes. It returns an error line if that may have failed.
func (n *notificationClasses) set(ctx context.Context, classes keyevents.Classes) (fault string) {
	if keyevents.Default.Has(classes) && !n.isStored() {
		n.hub.Broadcast(keyevents.Name, []byte(classes.String()))
		return ""
	}
	if n.cluster.backend.Map().KeyspaceEvents == classes.Stored() && n.current().Stored() == classes.Stored() {
		// Many programs repeat the command at each start. They need not depend on the config group.
		return ""
	}
	if err := n.store(ctx, keyevents.Name, classes.Stored()); err != nil {
		return unknownOutcome(status.Convert(err).Message())
	}
	// Announce what the map says, because another client may have changed the setting again.
	if m := n.cluster.backend.Map(); m.KeyspaceEvents != "" {
		n.hub.Broadcast(keyevents.Name, []byte(m.KeyspaceEvents+" "+strconv.FormatUint(m.Revision, 10)))
	}
	return ""
}

// receive handles an announcement.
func (n *notificationClasses) receive(payload []byte) {
	letters, revision, _ := strings.Cut(string(payload), " ")
	next := new(announcedClasses)
	next.classes, _ = keyevents.ParseStored(letters)
	next.revision, _ = strconv.ParseUint(revision, 10, 64)
	for {
		last := n.announced.Load()
		isOutdated := last != nil && last.revision > next.revision
		if isOutdated || n.announced.CompareAndSwap(last, next) {
			return
		}
	}
}
