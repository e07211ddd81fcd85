package topology_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestUsers(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	r.MustApply(t, topology.UserOrder{User: "ops", Order: topology.PutUser{Name: "app", Rules: "on", RedactedRules: "on"}})
	first := r.State.Map()
	if want := (shardmap.Access{Revision: first.Revision, Users: []shardmap.User{{Name: "app", Rules: "on", Revision: first.Revision}}}); !reflect.DeepEqual(first.Access, want) {
		t.Fatalf("the map has %+v, want %+v", first.Access, want)
	}
	r.WantRefusal(t, topology.PutUser{Name: "app", Rules: "off"}, "just been changed")
	r.WantRefusal(t, topology.PutUser{Name: "gone", Rules: "off", BaseRevision: first.Revision}, "just been changed")
	r.WantRefusal(t, topology.PutUser{Name: "large", Rules: strings.Repeat("x", limits.UserBytesMax+1)}, "limit")
	r.MustApply(t, topology.PutUser{Name: "app", Rules: "off", BaseRevision: first.Revision})
	r.MustApply(t, topology.PutUser{Name: "other", Rules: "on"})
	r.MustApply(t, topology.UserOrder{User: "root", Order: topology.DeleteUsers{Names: []string{"app", "none", "app"}}})
	r.MustApply(t, topology.SetEnforced{On: true})
	if a := r.State.Map().Access; !a.Enforced || len(a.Users) != 1 || a.Users[0].Name != "other" || a.Revision != uint64(r.State.Revision) {
		t.Errorf("the map has %+v, want enforced rights and only the user \"other\", at the latest revision", a)
	}
	if first.Access.Users[0].Rules != "on" {
		t.Error("a published map has changed")
	}
	got := ""
	for _, e := range r.State.Events[len(r.State.Events)-5:] {
		got += e.Kind + ":" + e.User + " "
	}
	if want := "set-user:ops set-user: set-user: delete-user:root enforce-access: "; got != want {
		t.Errorf("the events are %q, want %q", got, want)
	}
	restored := new(topology.State)
	for _, k := range []topology.RecordKey{topology.KeyOfKind(topology.RecordAccess), r.State.Events[len(r.State.Events)-2].Key(), r.State.Users[0].Key()} {
		value, _ := r.State.Record(k)
		if err := restored.Load(k.Encode(), value); err != nil {
			t.Fatal(err)
		}
	}
	if !reflect.DeepEqual(restored.AccessInMap(), r.State.AccessInMap()) || restored.Events[0].User != "root" {
		t.Errorf("the restored records have the users %+v and the events %+v, want the original users and an event by root", restored.AccessInMap(), restored.Events)
	}
}

func TestAllUsersHaveALimit(t *testing.T) {
	r, rules := topologytest.AfterBringUp(t, planner.Plan), strings.Repeat("x", limits.UserBytesMax-8)
	for i := range limits.UsersBytesMax / limits.UserBytesMax {
		r.MustApply(t, topology.PutUser{Name: fmt.Sprint(i), Rules: rules})
	}
	r.WantRefusal(t, topology.PutUser{Name: "more", Rules: rules}, "all users")
	r.MustApply(t, topology.PutUser{Name: "0", Rules: rules, BaseRevision: r.State.Users[0].Revision})
}

func TestMissingRights(t *testing.T) {
	r, both := topologytest.AfterBringUp(t, planner.Plan), topology.MissingRights{Users: true, Enforcement: true}
	r.State.Level = protocol.Level7
	r.WantRefusal(t, both, "feature level 8")
	r.State.Level = protocol.Level8
	for _, step := range []struct {
		command topology.Command
		want    topology.MissingRights
	}{
		{topology.MissingRights{Users: true}, topology.MissingRights{Users: true}},
		{topology.MissingRights{Enforcement: true}, both},
		{topology.MissingRights{}, topology.MissingRights{}},
		{both, both},
		{topology.PutUser{Name: "app", Rules: "on"}, topology.MissingRights{Enforcement: true}},
		{topology.SetEnforced{On: true}, topology.MissingRights{}},
		{both, topology.MissingRights{Users: true}},
	} {
		r.MustApply(t, step.command)
		restored, key := new(topology.State), topology.KeyOfKind(topology.RecordAccess)
		if value, exists := r.State.Record(key); exists {
			if err := restored.Load(key.Encode(), value); err != nil {
				t.Fatal(err)
			}
		}
		if r.State.Access.Missing != step.want || restored.Access != r.State.Access {
			t.Errorf("after %+v the state has %+v, and its record %+v; want that %+v is missing", step.command, r.State.Access, restored.Access, step.want)
		}
	}
}
