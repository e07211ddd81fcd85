package client

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/clientzone"
)

func TestTheZoneComesFromTheEnvironment(t *testing.T) {
	inNode := struct{ LocalDialer }{}
	for _, test := range []struct {
		env, option string
		dialer      Dialer
		want        string
	}{
		{env: "a", want: "a"},
		{env: " rack 1\r\n", want: "rack 1"},
		{env: " "},
		{env: "z\xfcrich", want: "zürich"},
		{env: "zürich", want: "zürich"},
		{env: "a", option: "b", want: "b"},
		{env: "a", dialer: inNode},
	} {
		t.Setenv(clientzone.Env, test.env)
		o := Options{Servers: []string{"node:7000"}, PreferZone: test.option, Dialer: test.dialer}
		if err := o.validateAndSetDefaults(); err != nil || o.PreferZone != test.want {
			t.Errorf("%+v: the zone is %q (error %v)", test, o.PreferZone, err)
		}
	}
}
