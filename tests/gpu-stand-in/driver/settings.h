// What a test asks of the stand-in. `StandIn` in src/lib.rs sets these variables.
#pragma once

#include <cstdint>
#include <cstdlib>
#include <string>

namespace stand_in {

inline std::string setting(const std::string& name, const std::string& otherwise = "") {
  const char* value = std::getenv(("GPU_STAND_IN_" + name).c_str());
  return value != nullptr ? value : otherwise;
}

inline int64_t number_setting(const std::string& name, int64_t otherwise) {
  const std::string value = setting(name);
  return value.empty() ? otherwise : std::stoll(value);
}

// A file in the folder that all processes of a test share.
inline std::string shared_file(const std::string& name) {
  const char* temporary = std::getenv("TMPDIR");
  return setting("FOLDER", temporary != nullptr ? temporary : "/tmp") + "/" + name;
}

}  // namespace stand_in
