package backup

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/base/keyevents"
	"github.com/flotilla-kv/flotilla/raft"
)

// InheritNotifications gives a successor the setting notify-keyspace-events of a record, unless it has its own. It is the
// only setting that travels, because programs set it once, and do not notice if their events stop. r may be nil.
//
// The result is a warning for the operator, or "". A failure must not keep the successor closed.
func InheritNotifications(ctx context.Context, successor Cluster, r *Record) (warning string) {
	if r == nil || r.KeyspaceEvents == "" {
		return ""
	}
	classes, ok := keyevents.ParseStored(r.KeyspaceEvents)
	if !ok {
		return fmt.Sprintf("the old cluster had %s %q, which this release does not know", keyevents.Name, r.KeyspaceEvents)
	}
	if err := setNotificationsIfUnset(ctx, successor, classes); err != nil {
		return fmt.Sprintf("Redis clients may miss keyspace notifications, because the setting of the old cluster was not copied (%v): "+
			"run flotilla settings set %s '%s'", err, keyevents.Name, classes.Stored())
	}
	return ""
}

func setNotificationsIfUnset(ctx context.Context, cluster Cluster, classes keyevents.Classes) error {
	ctx, cancel := context.WithTimeout(ctx, accessTimeout)
	defer cancel()
	m, err := cluster.Map(ctx)
	if err != nil || m.KeyspaceEvents != "" {
		return err
	}
	config := &replicas{cluster: cluster, id: raft.ConfigGroup, shardMap: m}
	return config.tryEachConn(ctx, func(conn grpc.ClientConnInterface) error {
		ctx, cancel := context.WithTimeout(rights.Optional(ctx), CallTimeout)
		defer cancel()
		_, err := flotillav1.NewSettingsClient(conn).SetSetting(ctx, &flotillav1.SetSettingRequest{Name: keyevents.Name, Value: classes.Stored()})
		return err
	})
}
