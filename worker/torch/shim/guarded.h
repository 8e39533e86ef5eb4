// Error handling for the C interface to Rust: a function returns null on success, or a malloc'ed
// error message that the caller frees.
#pragma once
#include <c10/util/Exception.h>

#include <cstdlib>
#include <cstring>
#include <exception>
#include <string>

namespace convoy {

inline char* copy_message(const std::string& text) {
  char* message = static_cast<char*>(std::malloc(text.size() + 1));
  if (message != nullptr) std::memcpy(message, text.c_str(), text.size() + 1);
  return message;
}

// Runs `body` and converts any exception to a message, since exceptions must not unwind into Rust.
template <typename Body>
char* guarded(Body&& body) {
  try {
    body();
    return nullptr;
  } catch (const c10::Error& error) {
    return copy_message(error.what_without_backtrace());
  } catch (const std::exception& error) {
    return copy_message(error.what());
  } catch (...) {
    return copy_message("unknown C++ exception");
  }
}

}  // namespace convoy
