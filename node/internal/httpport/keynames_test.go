package httpport

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestOnlyDevelopmentShowsKeysWithoutALogin(t *testing.T) {
	for host, want := range map[string]bool{
		"localhost:7003": true, "LOCALHOST": true, "127.0.0.1:7003": true, "[::1]:7003": true,
		// These names merely resolve to this machine.
		"n1.example:7003": false, "127.0.0.1.example": false,
	} {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.RemoteAddr, r.Host = "127.0.0.1:5000", host
		if got := MayShowKeyNames(r, true /* isDevelopment */); got != want {
			t.Errorf("%s in development: got %v, want %v", host, got, want)
		}
		if MayShowKeyNames(r, false /* isDevelopment */) {
			t.Errorf("%s: a local proxy would see the names of keys", host)
		}
	}
}
