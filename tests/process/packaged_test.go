//go:build process && long

package process

// debian describes a program that needs Debian packages. check is a command that succeeds if they are installed.
func debian(name, packages string, check []string, program ...string) library {
	return library{name, program, check, "apt-get install " + packages}
}

// python describes a Python program that needs Debian packages. They are installed if "import module" succeeds.
func python(name, program, packages, module string) library {
	const python = "/usr/bin/python3" // the interpreter that sees Debian's packages
	return debian(name, packages, []string{python, "-c", "import " + module}, python, program)
}

// packagedLibraries lists programs that use libraries in Ruby, Python, PHP and Go.
var packagedLibraries = []library{
	debian("redis-rb", "ruby-redis", []string{"ruby", "-e", "require 'redis'"}, "ruby", "redis_rb.rb"),
	debian("Sidekiq", "ruby-sidekiq", []string{"ruby", "-e", "require 'sidekiq'"}, "ruby", "sidekiq_jobs.rb"),
	python("Celery", "celery_tasks.py", "python3-celery python3-redis", "celery, redis"),
	python("RQ", "rq_jobs.py", "python3-rq", "rq"),
	python("Channels", "channels_layers.py", "python3-channels-redis", "channels_redis"),
	python("locks, limits, schedules and caches in Python", "python_tools.py", "python3-limits python3-apscheduler python3-dogpile.cache", "redis, limits, apscheduler, dogpile.cache"),
	debian("phpredis", "php-cli php-redis", []string{"php", "-r", "new Redis();"}, "php", "phpredis.php"),
	debian("Laravel", "php-cli php-redis php-illuminate-cache php-illuminate-queue php-illuminate-redis",
		[]string{"php", "-r", "new Redis(); require 'Illuminate/Redis/autoload.php'; require 'Illuminate/Queue/autoload.php'; require 'Illuminate/Cache/autoload.php';"}, "php", "laravel.php"),
	{"jobs, locks, limits and streams in Go", []string{"go", "-C", "golang", "test", "-count=1", "."}, []string{"true"}, ""},
}
