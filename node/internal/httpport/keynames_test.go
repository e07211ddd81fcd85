package httpport

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestOnlyCallersOnThisMachineSeeKeys(t *testing.T) {
	for _, test := range []struct {
		// These are the caller's address and the headers Host and X-Forwarded-For. want is the result of isLocal.
		remote, host, forwarded string
		want                    bool
	}{
		{"127.0.0.1:5000", "localhost:7003", "", true},
		{"127.0.0.1:5000", "127.0.0.1:7003", "", true},
		{"[::1]:5000", "[::1]:7003", "", true},
		{"[::ffff:127.0.0.1]:5000", "LOCALHOST", "", true},
		{"10.0.0.7:5000", "localhost:7003", "", false},
		// This name merely resolves to this machine.
		{"127.0.0.1:5000", "n1.example:7003", "", false},
		{"127.0.0.1:5000", "127.0.0.1.example", "", false},
		// This request comes through a proxy on this machine.
		{"127.0.0.1:5000", "localhost:7003", "10.0.0.7", false},
		{"@", "localhost:7003", "", false},
	} {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.RemoteAddr = test.remote
		r.Host = test.host
		if test.forwarded != "" {
			r.Header.Set("X-Forwarded-For", test.forwarded)
		}
		if got := isLocal(r); got != test.want {
			t.Errorf("%+v: isLocal returns %v, want %v", test, got, test.want)
		}
	}
}
