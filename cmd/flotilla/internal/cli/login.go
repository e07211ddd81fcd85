package cli

import (
	"cmp"
	"log/slog"
	"os"
	"sync"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

// AddLoginFlags adds the flags with which a command logs in, and returns their value. The file is read when a command
// first connects, and only once, so it may be a pipe.
func AddLoginFlags(flags *pflag.FlagSet) func() (admin.Login, error) {
	user := flags.String("login", os.Getenv("FLOTILLA_LOGIN"), "log in as the user `NAME`, instead of default or the user of --tls-cert (env FLOTILLA_LOGIN)")
	file := flags.String("login-password-file", os.Getenv("FLOTILLA_LOGIN_PASSWORD_FILE"),
		"`FILE` with the password of --login, or of the user default (env FLOTILLA_LOGIN_PASSWORD_FILE)")
	return sync.OnceValues(func() (admin.Login, error) {
		if *file == "" {
			return admin.Login{User: *user}, nil
		}
		// The warnings are meant for nodes, which accept the password as it was typed.
		secret, err := ReadPassword(slog.New(slog.DiscardHandler), "--login-password-file", *file)
		return admin.Login{User: cmp.Or(*user, access.Default), Password: secret.Typed}, err
	})
}
