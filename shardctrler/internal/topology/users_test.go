package topology

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestUsers(t *testing.T) {
	r := afterBringUp(t)
	r.mustApply(t, UserOrder{User: "ops", Order: PutUser{Name: "app", Rules: "on", RedactedRules: "on"}})
	first := r.state.Map()
	if want := (shardmap.Access{Revision: first.Revision, Users: []shardmap.User{{Name: "app", Rules: "on", Revision: first.Revision}}}); !reflect.DeepEqual(first.Access, want) {
		t.Fatalf("the map has %+v, want %+v", first.Access, want)
	}
	r.wantRefusal(t, PutUser{Name: "app", Rules: "off"}, "just been changed")
	r.wantRefusal(t, PutUser{Name: "gone", Rules: "off", BaseRevision: first.Revision}, "just been changed")
	r.wantRefusal(t, PutUser{Name: "large", Rules: strings.Repeat("x", limits.UserBytesMax+1)}, "limit")
	r.mustApply(t, PutUser{Name: "app", Rules: "off", BaseRevision: first.Revision})
	r.mustApply(t, PutUser{Name: "other", Rules: "on"})
	r.mustApply(t, UserOrder{User: "root", Order: DeleteUsers{Names: []string{"app", "none", "app"}}})
	r.mustApply(t, SetEnforced{On: true})
	if a := r.state.Map().Access; !a.Enforced || len(a.Users) != 1 || a.Users[0].Name != "other" || a.Revision != uint64(r.state.Revision) {
		t.Errorf("the map has %+v, want enforced rights and only the user \"other\", at the latest revision", a)
	}
	if first.Access.Users[0].Rules != "on" {
		t.Error("a published map has changed")
	}
	got := ""
	for _, e := range r.state.Events[len(r.state.Events)-5:] {
		got += e.Kind + ":" + e.User + " "
	}
	if want := "set-user:ops set-user: set-user: delete-user:root enforce-access: "; got != want {
		t.Errorf("the events are %q, want %q", got, want)
	}
	restored := new(State)
	for _, k := range []recordKey{{kind: recordAccess}, r.state.Events[len(r.state.Events)-2].key(), r.state.Users[0].key()} {
		value, _ := r.state.record(k)
		if err := restored.load(k.encode(), value); err != nil {
			t.Fatal(err)
		}
	}
	if !reflect.DeepEqual(restored.access(), r.state.access()) || restored.Events[0].User != "root" {
		t.Errorf("the restored records have the users %+v and the events %+v, want the original users and an event by root", restored.access(), restored.Events)
	}
}

func TestAllUsersHaveALimit(t *testing.T) {
	r, rules := afterBringUp(t), strings.Repeat("x", limits.UserBytesMax-8)
	for i := range limits.UsersBytesMax / limits.UserBytesMax {
		r.mustApply(t, PutUser{Name: fmt.Sprint(i), Rules: rules})
	}
	r.wantRefusal(t, PutUser{Name: "more", Rules: rules}, "all users")
	r.mustApply(t, PutUser{Name: "0", Rules: rules, BaseRevision: r.state.Users[0].Revision})
}

func TestMissingRights(t *testing.T) {
	r, both := afterBringUp(t), MissingRights{Users: true, Enforcement: true}
	r.state.Level = protocol.Level7
	r.wantRefusal(t, both, "feature level 8")
	r.state.Level = protocol.Level8
	for _, step := range []struct {
		command Command
		want    MissingRights
	}{
		{MissingRights{Users: true}, MissingRights{Users: true}},
		{MissingRights{Enforcement: true}, both},
		{MissingRights{}, MissingRights{}},
		{both, both},
		{PutUser{Name: "app", Rules: "on"}, MissingRights{Enforcement: true}},
		{SetEnforced{On: true}, MissingRights{}},
		{both, MissingRights{Users: true}},
	} {
		r.mustApply(t, step.command)
		restored, key := new(State), recordKey{kind: recordAccess}
		if value, exists := r.state.record(key); exists {
			if err := restored.load(key.encode(), value); err != nil {
				t.Fatal(err)
			}
		}
		if r.state.Access.missing != step.want || restored.Access != r.state.Access {
			t.Errorf("after %+v the state has %+v, and its record %+v; want that %+v is missing", step.command, r.state.Access, restored.Access, step.want)
		}
	}
}
