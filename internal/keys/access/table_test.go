package access

import (
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestTableFollowsTheMap(t *testing.T) {
	all := NewUsers()
	follow := func(revision uint64, users ...shardmap.User) (replaced bool) {
		before := all.Table()
		all.Follow(&shardmap.Map{Access: shardmap.Access{Revision: revision, Users: users}})
		select {
		case <-before.Replaced():
			return true
		default:
			return false
		}
	}
	if first := all.Table(); !first.Provisional || !follow(0) || all.Table().Provisional || !all.Table().User(Default).Unrestricted() {
		t.Fatalf("before the first map: %+v, after it: %+v", first, all.Table())
	}
	a, b := shardmap.User{Name: "a", Rules: "on", Revision: 1}, shardmap.User{Name: "b", Rules: "on", Revision: 2}
	follow(2, b, a)
	before := all.Table()
	if users := before.Users(); len(users) != 3 || users[0].Name != "a" || users[1].Revision != 2 || users[2].Name != Default {
		t.Errorf("the users are %v", users)
	}
	if follow(2, b, a) {
		t.Error("a map with the same users replaces the table")
	}
	b.Rules, b.Revision = "off", 3
	if !follow(3, b, a) || all.Table().User("a") != before.User("a") || all.Table().User("b").On || !before.User("b").On {
		t.Error("a change of b must give a new b in a new table, and keep a")
	}
	follow(4, b)
	if now := all.Table(); now.User("a") != nil || now.UserOrNobody("a").On {
		t.Error("a deleted user still exists")
	}
}

func TestTableAccepts(t *testing.T) {
	password := "\n#" + Hash([]byte("p")).String()
	for _, c := range []struct {
		// Empty rules leave the default user unchanged.
		rules, given   string
		enforced, want bool
	}{
		{"", "any", false, true},
		{"", "any", true, false},
		{"on\nnopass", "any", true, true},
		{"on" + password, "p", true, true},
		{"on" + password, "q", false, false},
		{"off" + password, "p", false, false},
		{"on", "", false, false},
	} {
		a := shardmap.Access{Enforced: c.enforced}
		if c.rules != "" {
			a.Users = []shardmap.User{{Name: Default, Rules: c.rules, Revision: 1}}
		}
		table := newTable(a, new(Table))
		if got := table.Accepts(table.User(Default), Hash([]byte(c.given))); got != c.want || table.Accepts(nil, Password{}) {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
