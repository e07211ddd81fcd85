package access

import (
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestTableFollowsTheMap(t *testing.T) {
	nodeUsers := NewUsers()
	follow := func(revision uint64, users ...shardmap.User) (replaced bool) {
		oldTable := nodeUsers.Table()
		nodeUsers.Follow(&shardmap.Map{Access: shardmap.Access{Revision: revision, Users: users}})
		select {
		case <-oldTable.Replaced():
			return true
		default:
			return false
		}
	}
	if initialTable := nodeUsers.Table(); !initialTable.Provisional || !follow(0) || nodeUsers.Table().Provisional || !nodeUsers.Table().User(Default).Unrestricted() {
		t.Fatalf("the table is %+v before the first map and %+v after it, want only the first provisional", initialTable, nodeUsers.Table())
	}
	a, b := shardmap.User{Name: "a", Rules: "on", Revision: 1}, shardmap.User{Name: "b", Rules: "on", Revision: 2}
	follow(2, b, a)
	oldTable := nodeUsers.Table()
	if users := oldTable.Users(); len(users) != 3 || users[0].Name != "a" || users[1].Revision != 2 || users[2].Name != Default {
		t.Errorf("the users are %v, want a, b and default", users)
	}
	if follow(2, b, a) {
		t.Error("a map with the same users replaces the table")
	}
	b.Rules, b.Revision = "off", 3
	if !follow(3, b, a) || nodeUsers.Table().User("a") != oldTable.User("a") || nodeUsers.Table().User("b").On || !oldTable.User("b").On {
		t.Error("a change of b must give a new b in a new table, and keep a")
	}
	follow(4, b)
	if table := nodeUsers.Table(); table.User("a") != nil || table.UserOrNobody("a").On {
		t.Error("a deleted user still exists")
	}
}

func TestTableAccepts(t *testing.T) {
	passwordRule := "\n#" + Hash([]byte("p")).String()
	for _, c := range []struct {
		// Empty rules leave the default user unchanged.
		rules, password string
		enforced, want  bool
	}{
		{rules: "", password: "any", want: true},
		{rules: "", password: "any", enforced: true, want: false},
		{rules: "on\nnopass", password: "any", enforced: true, want: true},
		{rules: "on" + passwordRule, password: "p", enforced: true, want: true},
		{rules: "on" + passwordRule, password: "q", want: false},
		{rules: "off" + passwordRule, password: "p", want: false},
		{rules: "on", password: "", want: false},
	} {
		a := shardmap.Access{Enforced: c.enforced}
		if c.rules != "" {
			a.Users = []shardmap.User{{Name: Default, Rules: c.rules, Revision: 1}}
		}
		table := newTable(a, new(Table))
		if got := table.Accepts(table.User(Default), Hash([]byte(c.password))); got != c.want || table.Accepts(nil, Password{}) {
			t.Errorf("%+v: Accepts returned %v, or accepted a nil user", c, got)
		}
	}
}
