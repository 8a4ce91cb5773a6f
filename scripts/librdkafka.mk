# Every `make` of a build script reads this file first (see .cargo/config.toml). librdkafka's `configure` ignores
# cargo's profile and always optimises, which takes four times as long.
ifeq ($(CARGO_PKG_NAME) $(OPT_LEVEL),rdkafka-sys 0)
%.o: CFLAGS += -O0
endif
