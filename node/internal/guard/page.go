package guard

import (
	"context"
	"net/http"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// Visitor is who looks at the web page.
type Visitor uint8

// The visitors.
const (
	Anybody    Visitor = iota // nobody was asked for a password
	Restricted                // a user who may not read all keys
	Reader                    // somebody who may see the names of all keys
)

type visitorKey struct{}

// VisitorOf returns who has sent a request that Page has passed on.
func VisitorOf(r *http.Request) Visitor {
	v, _ := r.Context().Value(visitorKey{}).(Visitor)
	return v
}

// Page passes on requests that have one of the node's passwords with any name, or the name and password of a user who may see the status. If the
// node has no password, it passes on all until rights are enforced. A request ends when it would no longer pass.
func (g *Guard) Page(passwords []access.Password, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-g.options.Users.Held():
		case <-r.Context().Done():
			return
		}
		t := g.options.Users.Table()
		visitor, refusal := visitorOf(t, passwords, r)
		if refusal != nil {
			g.refuseVisitor(w, r, refusal, len(passwords) > 0)
			return
		}
		ctx, cancel := context.WithCancel(context.WithValue(r.Context(), visitorKey{}, visitor))
		defer cancel()
		go func() { // ends with the request
			defer cancel()
			for now := visitor; now == visitor && refusal == nil; now, refusal = visitorOf(t, passwords, r) {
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

func visitorOf(t *access.Table, passwords []access.Password, r *http.Request) (Visitor, *access.Refusal) {
	name, text, _ := r.BasicAuth()
	password, u := access.Hash([]byte(text)), t.User(name)
	switch {
	case password.Among(passwords):
		return Reader, nil
	case len(passwords) == 0 && !t.Enforced:
		return Anybody, nil
	case u == nil || !u.On || !password.Among(u.Passwords): // nopass does not count here
		return 0, &access.Refusal{User: name, Reason: access.ReasonAuth, Object: "page"}
	}
	if refusal := u.Permit(access.CallOf(string(needStatus))); refusal != nil || u.ReadsAll() {
		return Reader, refusal
	}
	if strings.HasPrefix(r.URL.Path, "/debug/") { // profiles may have anything
		return 0, u.Permit(access.CallOf(string(needBackup)))
	}
	return Restricted, nil
}

func (g *Guard) refuseVisitor(w http.ResponseWriter, r *http.Request, refusal *access.Refusal, hasPassword bool) {
	if _, _, given := r.BasicAuth(); given { // a browser tries without first
		g.options.Users.Log.Add(refusal, access.AtHTTP, "addr="+r.RemoteAddr)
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
