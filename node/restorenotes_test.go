package node

import (
	"slices"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestRestoresNameTheirUser checks that each step of a restore has one event with its user,
// however many nodes take part.
func TestRestoresNameTheirUser(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(3 /* nodes */, 3 /* replicas */, 1 /* groups */)
		s.change(enforce(true))
		operator := v1.NewClusterClient(s.dial(s.nodes[0], s.certOf("admin")))
		m, err := operator.GetMap(t.Context(), &v1.GetMapRequest{Linearizable: true})
		if err != nil {
			t.Fatal(err)
		}
		var backups []v1.BackupClient
		for _, n := range s.nodes {
			backups = append(backups, v1.NewBackupClient(s.dial(n, s.certOf("admin"))))
		}
		for _, step := range []v1.CloseRequest_Step{v1.CloseRequest_CHECK, v1.CloseRequest_CLOSE, v1.CloseRequest_OPEN_CLEARED} {
			q := &v1.CloseRequest{ClusterId: m.ClusterId, Group: m.Shards[0].Group, Backup: "b1", Step: step}
			wait.For(t, "the leader takes the step", func() bool {
				return slices.ContainsFunc(backups, func(b v1.BackupClient) bool {
					response, err := b.Close(t.Context(), q)
					return err == nil && response.Code == v1.Code_OK
				})
			})
		}
		note := &v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_Restore{Restore: &v1.RestoreNote{Backup: "b2"}}}
		if _, err := v1.NewAccessClient(s.dial(s.nodes[0], s.certOf("admin"))).ChangeAccess(t.Context(), note); status.Code(err) != codes.PermissionDenied {
			t.Errorf("a user asks for an event: got %v, want PermissionDenied", err)
		}
		for _, n := range s.nodes {
			if _, err := n.ctrl.ChangeAccess(t.Context(), note); err != nil {
				t.Fatal(err)
			}
		}
		events, err := operator.ListEvents(t.Context(), new(v1.ListEventsRequest))
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, e := range events.Events {
			if e.Kind == "restore" {
				got = append(got, e.User+": "+e.Reason)
			}
		}
		want := []string{`admin: backup "b1" is being restored`, `admin: the restore of backup "b1" is given up, and its keys are deleted`, `: backup "b2" is being restored`}
		if !slices.Equal(got, want) {
			t.Errorf("the events are %q, want %q", got, want)
		}
	})
}

// TestAnArchiveLearnsWhetherItMayFreeze checks that Describe tells a user whether it may
// freeze the cluster, so that an archive need not attempt a freeze to find out.
func TestAnArchiveLearnsWhetherItMayFreeze(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		s.change(setUser("backup", "on %R~* +flotilla|backup"))
		s.change(enforce(true))
		q := &v1.DescribeClosureRequest{ClusterId: s.nodes[0].ctrl.Maps().Current().ClusterID}
		for user, want := range map[string]bool{"backup": false, "admin": true} {
			r, err := v1.NewClosuresClient(s.dial(s.nodes[0], s.certOf(user))).Describe(t.Context(), q)
			if err != nil || r.GetMayFreeze() != want {
				t.Errorf("%s: got %v (%v), want MayFreeze to be %v", user, r, err, want)
			}
		}
	})
}
