module github.com/flotilla-kv/flotilla/tests/compat/goapi

go 1.27.0

replace github.com/flotilla-kv/flotilla => ../../..

require (
	github.com/flotilla-kv/flotilla v0.0.0-00010101000000-000000000000
	golang.org/x/exp v0.0.0-20261211212107-2c960c75c82f
)

require golang.org/x/tools v0.54.0 // indirect
