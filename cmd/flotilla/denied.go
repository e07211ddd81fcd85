package main

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// isDenied reports whether the rules of the user have refused something. Trying again does not help. Many errors keep only the
// text of a node's answer.
func isDenied(err error) bool {
	return err != nil && (errors.Is(err, client.ErrDenied) || status.Code(err) == codes.PermissionDenied || strings.Contains(err.Error(), wire.Denied+`user "`))
}

// deniedAdvice says who the user of a command is, and how it gets rights.
func deniedAdvice(withTLS bool) string {
	if withTLS {
		return "your user is the common name in --tls-cert; " + wayBack(withTLS)
	}
	return "without TLS your user is default; " + wayBack(withTLS)
}

// wayBack says how a user that is locked out gets rights.
func wayBack(withTLS bool) string {
	if withTLS {
		return "an operator, or a node's certificate, can change it with flotilla user set"
	}
	return "flotilla user set default RULE... --rescue changes it"
}

// userName returns the user that nodes take this command for, "" if the certificate is unreadable.
func (g *globals) userName() string {
	if !g.tls.Given() {
		return access.Default
	}
	content, _ := textfile.Read(g.tls.Cert) // connecting reports the errors
	text, _ := textfile.Decode(content)
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			return c.Subject.CommonName
		}
	}
	return ""
}
