package client

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/clientzone"
	"github.com/flotilla-kv/flotilla/internal/routing/nodeapi"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestTheZoneComesFromTheEnvironment(t *testing.T) {
	for _, test := range []struct {
		env, option string
		self        func() raft.NodeID
		want        string
	}{
		{env: "a", want: "a"},
		{env: " rack 1\r\n", want: "rack 1"},
		{env: " "},
		{env: "z\xfcrich", want: "z\ufffdrich"},
		{env: "zürich", want: "zürich"},
		{env: "a", option: "b", want: "b"},
		{env: "a", self: func() raft.NodeID { return 0 }},
	} {
		t.Setenv(clientzone.Env, test.env)
		o := Options{Servers: []string{"node:7000"}, PreferZone: test.option}
		nodeapi.SetOptions(&o, nodeapi.Options{Self: test.self})
		if err := o.validateAndSetDefaults(); err != nil || o.PreferZone != test.want {
			t.Errorf("%+v: the zone is %q (error %v)", test, o.PreferZone, err)
		}
	}
}
