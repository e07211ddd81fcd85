package guard

import (
	"context"
	"net/http"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// Visitor is the access level of a request for the web page.
type Visitor uint8

// The access levels.
const (
	// AnonymousVisitor means that the page requires no password.
	AnonymousVisitor Visitor = iota
	// RestrictedVisitor is the level of a user who may not read all keys.
	RestrictedVisitor
	// KeyReadingVisitor is the level of a visitor who may see the names of all keys.
	KeyReadingVisitor
)

type visitorKey struct{}

// VisitorOf returns the access level of a request that ProtectPage has admitted.
func VisitorOf(r *http.Request) Visitor {
	v, _ := r.Context().Value(visitorKey{}).(Visitor)
	return v
}

// UserOfVisitor returns the user whose rights limit the keys that a request may see, or nil if there is none.
func (g *Guard) UserOfVisitor(r *http.Request) *access.User {
	if VisitorOf(r) != RestrictedVisitor {
		return nil
	}
	name, _, _ := r.BasicAuth()
	return g.options.Users.Table().UserOrNobody(name)
}

// ProtectPage wraps next with authentication. It admits a request that has one of the given passwords, with any name, or the
// credentials of a user who may see the status. If passwords is empty, it admits all requests until rights are
// enforced. A running request is cancelled if its access changes.
func (g *Guard) ProtectPage(passwords []access.Password, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-g.options.Users.Held():
		case <-r.Context().Done():
			return
		}
		t := g.options.Users.Table()
		visitor, refusal := authenticateVisitor(t, passwords, r)
		if refusal != nil {
			g.refuseVisitor(w, r, refusal, len(passwords) > 0)
			return
		}
		ctx, cancel := context.WithCancel(context.WithValue(r.Context(), visitorKey{}, visitor))
		defer cancel()
		// This goroutine ends with the request.
		go func() {
			defer cancel()
			for current := visitor; current == visitor && refusal == nil; current, refusal = authenticateVisitor(t, passwords, r) {
				select {
				case <-t.Replaced():
					t = g.options.Users.Table()
				case <-ctx.Done():
					return
				}
			}
		}()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// AdmitsToPage reports whether ProtectPage would admit a request. It records no refusal.
func (g *Guard) AdmitsToPage(passwords []access.Password, r *http.Request) bool {
	_, refusal := authenticateVisitor(g.options.Users.Table(), passwords, r)
	return refusal == nil
}

func authenticateVisitor(t *access.Table, passwords []access.Password, r *http.Request) (Visitor, *access.Refusal) {
	name, text, _ := r.BasicAuth()
	password := access.Hash([]byte(text))
	u := t.User(name)
	switch {
	case password.Among(passwords):
		return KeyReadingVisitor, nil
	case len(passwords) == 0 && !t.Enforced:
		return AnonymousVisitor, nil
	case u == nil || !u.On || !password.Among(u.Passwords):
		// The web page requires a real password, even for a user with the rule nopass.
		return 0, &access.Refusal{User: name, Reason: access.ReasonAuth, Object: "page"}
	}
	if refusal := u.Permit(access.CallOf(string(needStatus))); refusal != nil || u.ReadsAll() {
		return KeyReadingVisitor, refusal
	}
	if strings.HasPrefix(r.URL.Path, "/debug/") {
		// Profiles may contain any data, so they need the same right as a backup.
		return 0, u.Permit(access.CallOf(string(needBackup)))
	}
	return RestrictedVisitor, nil
}

func (g *Guard) refuseVisitor(w http.ResponseWriter, r *http.Request, refusal *access.Refusal, hasPassword bool) {
	// Do not log requests without credentials, because browsers always try that first.
	if _, _, hasLogin := r.BasicAuth(); hasLogin {
		g.options.Users.Log.Add(refusal, access.ContextHTTP, "addr="+r.RemoteAddr)
	}
	if refusal.Reason != access.ReasonAuth {
		http.Error(w, refusal.Explain(), http.StatusForbidden)
		return
	}
	text := "the name and the password of a user are required"
	if hasPassword {
		text = "the password in --http-password-file is required, with any user name; or the name and the password of a user"
	}
	w.Header().Set("WWW-Authenticate", `Basic realm="Flotilla", charset="UTF-8"`)
	http.Error(w, text, http.StatusUnauthorized)
}
