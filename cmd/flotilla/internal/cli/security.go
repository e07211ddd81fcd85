package cli

import (
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/base/secretfile"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
)

// tlsFlags lists the TLS flags of every command, with the environment variables that supply their defaults.
var tlsFlags = [3]struct{ name, env, usage string }{
	{"tls-ca", "FLOTILLA_TLS_CA", "PEM `FILE` with the trusted CAs and their revocation lists; needs --tls-cert and --tls-key too (env FLOTILLA_TLS_CA)"},
	{"tls-cert", "FLOTILLA_TLS_CERT", "PEM `FILE` with our certificate, signed by a trusted CA (env FLOTILLA_TLS_CERT)"},
	{"tls-key", "FLOTILLA_TLS_KEY", "PEM `FILE` with the private key of the certificate (env FLOTILLA_TLS_KEY)"},
}

func AddTLSFlags(flags *pflag.FlagSet, paths *tlsfiles.Paths) {
	for i, path := range []*string{&paths.CA, &paths.Cert, &paths.Key} {
		flags.StringVar(path, tlsFlags[i].name, os.Getenv(tlsFlags[i].env), tlsFlags[i].usage)
	}
}

// RefuseTLSFlags refuses TLS flags for flotilla dev, which would ignore them.
func RefuseTLSFlags(flags *pflag.FlagSet) error {
	for _, f := range tlsFlags {
		if flags.Changed(f.name) {
			return Usagef("--%s: flotilla dev does not support TLS; use flotilla start", f.name)
		}
	}
	return nil
}

// ReadPassword reads a password file. Clients may send the password as typed or as the file's exact bytes, because
// some of them read the same file. It logs a warning about content that is easy to overlook, such as a byte-order
// mark.
func ReadPassword(logger *slog.Logger, flag, file string) (secretfile.Secret, error) {
	content, err := textfile.Read(file)
	if err != nil {
		return secretfile.Secret{}, textfile.FlagErrorf(flag, ": %w", err)
	}
	secret := secretfile.New(content)
	switch {
	case secret.Exact == "":
		return secret, textfile.FlagErrorf(flag, " %s is empty", file)
	case secret.Typed == "": // The file contains only whitespace.
		secret.Typed = secret.Exact
	}
	oddities := strings.Join(secret.Oddities, " and ")
	switch {
	case strings.Contains(secret.Typed, "\n"):
		logger.Warn("all lines of the password file belong to the password: if that is a mistake, leave one line and restart the nodes one by one", "file", file, "the_file", oddities)
	case secret.Typed != secret.Exact:
		logger.Warn("clients can give the password as it was typed, or exactly as it is in the file", "file", file, "the_file", oddities)
	case oddities != "":
		logger.Warn("all bytes of the password file belong to the password: if that is a mistake, save it as UTF-8 text and restart the nodes one by one", "file", file, "the_file", oddities)
	}
	return secret, nil
}
