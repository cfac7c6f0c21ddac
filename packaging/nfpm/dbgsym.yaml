name: ${NAME}-dbgsym
section: debug
description: Debug symbols for ${NAME}
depends: ["${NAME} (= ${VERSION}-1)"]
contents:
  - { src: symbols, dst: "/usr/lib/debug/.build-id/${BUILD_ID}.debug", expand: true, file_info: { mode: 0o644 } }
