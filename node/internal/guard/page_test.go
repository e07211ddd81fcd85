package guard

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// newPageRequest returns a request with a login of the form name:password, or with none.
func newPageRequest(path, login string) *http.Request {
	r := httptest.NewRequest(http.MethodGet, path, nil)
	if name, password, hasLogin := strings.Cut(login, ":"); hasLogin {
		r.SetBasicAuth(name, password)
	}
	return r
}

func TestRightsToViewThePage(t *testing.T) {
	pagePasswords := access.HashNodePasswords("secret ", "secret")
	for _, test := range []struct {
		enforced    bool // This says whether rights are enforced.
		passwords   []access.Password
		path, login string
		code        int     // This is the expected HTTP status.
		visitor     Visitor // This is 0 if the request is refused.
	}{
		{false, nil, "/", "", 200, AnonymousVisitor},
		{false, pagePasswords, "/", "", 401, 0},
		{false, pagePasswords, "/", "x:", 401, 0},
		{false, pagePasswords, "/", "x:secre", 401, 0},
		{false, pagePasswords, "/", "x:secret", 200, KeyReadingVisitor},
		{false, pagePasswords, "/", "viewer:viewer-pw", 200, RestrictedVisitor},
		{true, pagePasswords, "/", "x:secret ", 200, KeyReadingVisitor},
		{true, nil, "/", "", 401, 0},
		{true, nil, "/", "default:", 401, 0},
		{true, nil, "/", "open:anything", 401, 0},
		{true, nil, "/", "off:off-pw", 401, 0},
		{true, nil, "/", "admin:viewer-pw", 401, 0},
		{true, nil, "/", "app:app-pw", 403, 0},
		{true, nil, "/", "viewer:viewer-pw", 200, RestrictedVisitor},
		{true, nil, "/", "admin:admin-pw", 200, KeyReadingVisitor},
		{true, nil, "/debug/pprof/", "viewer:viewer-pw", 403, 0},
		{true, nil, "/debug/pprof/", "admin:admin-pw", 200, KeyReadingVisitor},
	} {
		w, recorder, visitor := newWorldWithUsers(t, test.enforced), httptest.NewRecorder(), Visitor(0)
		w.setUser("open", "on nopass ~* +@all")
		w.ProtectPage(test.passwords, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { visitor = VisitorOf(r) })).ServeHTTP(recorder, newPageRequest(test.path, test.login))
		asksForLogin, logged := recorder.Header().Get("WWW-Authenticate") != "", len(w.options.Users.Log.Entries()) > 0
		if recorder.Code != test.code || visitor != test.visitor || asksForLogin != (test.code == 401) || logged != (test.code != 200 && test.login != "") {
			t.Errorf("%q at %s, enforced %v, %d passwords: status %d, visitor %d, asks for a password %v, logged %v; want %d and %d",
				test.login, test.path, test.enforced, len(test.passwords), recorder.Code, visitor, asksForLogin, logged, test.code, test.visitor)
		}
	}
}

func TestARequestEndsWithItsRights(t *testing.T) {
	for _, rules := range []string{"on >admin-pw ~* +get", "on >admin-pw +flotilla|status", "on >other ~* +@all"} {
		bubble.Test(t, func(t *testing.T) {
			w, testEnds := newWorldWithUsers(t, true /* enforced */), make(chan struct{})
			defer close(testEnds)
			ended := false
			go w.ProtectPage(nil, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				select {
				case <-r.Context().Done():
					ended = true
				case <-testEnds:
				}
			})).ServeHTTP(httptest.NewRecorder(), newPageRequest("/console/live", "admin:admin-pw"))
			synctest.Wait()
			w.setUser("app", "off")
			if synctest.Wait(); ended {
				t.Fatal("the request has ended because another user has changed")
			}
			w.setUser("admin", rules)
			if synctest.Wait(); !ended {
				t.Errorf("the request goes on with the rules %q", rules)
			}
		})
	}
}
