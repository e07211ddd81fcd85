module github.com/flotilla-kv/flotilla/tests/peers/bank

go 1.27.0
