package cli

// DeniedAdvice explains which user a command runs as, and how that user can get more rights.
func DeniedAdvice(withTLS, withLogin bool) string {
	switch {
	case withLogin:
		return "your user and password are those of --login and --login-password-file; " + LockoutAdvice(withTLS)
	case withTLS:
		return "your user is the common name in --tls-cert; " + LockoutAdvice(withTLS)
	}
	return "without TLS and --login your user is default; " + LockoutAdvice(withTLS)
}

// LockoutAdvice explains how a locked-out user can regain its rights.
func LockoutAdvice(withTLS bool) string {
	if withTLS {
		return "an operator, or a node's certificate, can change it with flotilla user set"
	}
	return "flotilla user set NAME RULE... --rescue changes it"
}
